//! Reads a pod's configuration from the `StatefulSet` manifest and the Dockerfile.

use ledger_tests::repository_file;
use serde_norway::Value;

const DIRECTORY: &str = "deploy/flux/apps/base/ledger";
const DOCKERFILE: &str = "deploy/Dockerfile";

#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    /// Name of the stateful set. A pod's name is this plus its ordinal.
    pub(super) name: String,
    /// Name of the headless service.
    pub(super) service: String,
    pub(super) namespace: String,
    /// All services that select these pods.
    pub(super) services: Vec<String>,
    pub(super) replicas: usize,
    pub(super) arguments: Vec<String>,
    /// The container's environment; the image's is in `image_environment`.
    pub(crate) environment: Vec<(String, String)>,
    /// The `ENV` lines of the image.
    pub(super) image_environment: Vec<(String, String)>,
    pub(super) entry_point: String,
    /// User ID and group ID that the container runs as.
    pub(super) user: (u64, u64),
    /// Paths at which the data volume and empty directories are mounted.
    pub(super) data: String,
    pub(super) empty: Vec<String>,
    /// Path and port of the startup, liveness and readiness probes.
    pub(super) probes: Vec<(String, u16)>,
}

/// Parses a single-document YAML file of the repository.
pub(crate) fn document(path: &str) -> Value {
    let text = std::fs::read_to_string(repository_file(path)).unwrap();
    serde_norway::from_str(&text).unwrap()
}

pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        Value::Bool(flag) => flag.to_string(),
        other => panic!("not a scalar: {other:?}"),
    }
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_sequence().unwrap_or_else(|| panic!("not a list: {value:?}"))
}

impl Manifest {
    /// Reads the stateful set manifest and the Dockerfile.
    pub(crate) fn read() -> Manifest {
        let set = document(&format!("{DIRECTORY}/statefulset.yaml"));
        let pod = &set["spec"]["template"]["spec"];
        let container = &pod["containers"][0];
        assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], Value::Bool(true));
        // The guide's `kubectl get pods -l` selects by this label.
        let labels = &set["spec"]["template"]["metadata"]["labels"];
        assert_eq!(text(&labels["app.kubernetes.io/name"]), "inferadb-ledger");
        let ports = list(&container["ports"]);
        let port = |name: &Value| {
            let port = ports.iter().find(|port| port["name"] == *name).expect("a declared port");
            u16::try_from(port["containerPort"].as_u64().unwrap()).unwrap()
        };
        let probe = |name: &str| {
            let get = &container[name]["httpGet"];
            (text(&get["path"]), port(&get["port"]))
        };
        let mounts = list(&container["volumeMounts"]).iter();
        let mounts = mounts.map(|mount| (text(&mount["name"]), text(&mount["mountPath"])));
        let (data, empty): (Vec<_>, Vec<_>) = mounts.partition(|(name, _)| name == "data");
        let user = |name: &str| pod["securityContext"][name].as_u64().unwrap();
        let environment = container["env"].as_sequence().map_or(&[][..], Vec::as_slice);
        let (image_environment, entry_point) = image();
        let files = std::fs::read_dir(repository_file(DIRECTORY)).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        let services = names.filter(|name| name.ends_with(".yaml")).filter_map(|name| {
            let document = document(&format!("{DIRECTORY}/{name}"));
            (document["kind"] == "Service").then(|| text(&document["metadata"]["name"]))
        });
        Manifest {
            name: text(&set["metadata"]["name"]),
            service: text(&set["spec"]["serviceName"]),
            namespace: text(&set["metadata"]["namespace"]),
            services: services.collect(),
            replicas: usize::try_from(set["spec"]["replicas"].as_u64().unwrap()).unwrap(),
            arguments: list(&container["args"]).iter().map(text).collect(),
            environment: environment
                .iter()
                .map(|one| (text(&one["name"]), text(&one["value"])))
                .collect(),
            image_environment,
            entry_point,
            user: (user("runAsUser"), user("runAsGroup")),
            data: data[0].1.clone(),
            empty: empty.into_iter().map(|(_, path)| path).collect(),
            probes: ["startupProbe", "livenessProbe", "readinessProbe"].map(probe).to_vec(),
        }
    }

    /// Applies kustomize's `namePrefix` to all names.
    pub(super) fn with_prefix(self, prefix: &str) -> Manifest {
        let [name, service] = [&self.name, &self.service].map(|name| format!("{prefix}{name}"));
        let services = self.services.iter().map(|name| format!("{prefix}{name}")).collect();
        Manifest { name, service, services, ..self }
    }
}

/// Environment and entry point of the image.
fn image() -> (Vec<(String, String)>, String) {
    let text = std::fs::read_to_string(repository_file(DOCKERFILE)).unwrap();
    // The last stage is the image.
    let stage = text.rsplit("\nFROM ").next().unwrap().replace("\\\n", " ");
    let lines = || stage.lines();
    let declares_volume = lines().any(|line| line.starts_with("VOLUME"));
    assert!(!declares_volume, "a forgotten mount would lose the data silently");
    let set = lines().filter_map(|line| line.strip_prefix("ENV "));
    let pairs = set.flat_map(str::split_whitespace).map(|pair| {
        let (name, value) = pair.split_once('=').expect("NAME=VALUE");
        (name.to_owned(), value.to_owned())
    });
    let entry = lines().find_map(|line| line.strip_prefix("ENTRYPOINT [\"")?.strip_suffix("\"]"));
    (pairs.collect(), entry.expect("one program without arguments").to_owned())
}
