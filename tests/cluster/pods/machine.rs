//! A minimal stand-in for a Kubernetes node: a network with a DNS server, and a root directory and namespaces per pod.
//!
//! It must run in private network and mount namespaces, which clean up everything that it creates.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use ledger_demo::process::{READY_TIMEOUT, Server, ServerSpec};
use ledger_tests::{server_program, tool_program};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

use super::manifest::Manifest;
use crate::cluster::harness::eventually;

const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 1);
/// The default `PATH` in a container.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

type Names = Arc<Mutex<BTreeMap<String, Vec<Ipv4Addr>>>>;

pub(super) struct Machine {
    folder: TempDir,
    names: Names,
}

pub(super) struct Pod {
    server: Server,
    manifest: Manifest,
}

fn run(line: &str) {
    let output = Command::new("sh").args(["-ec", line]).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {} {printed}", output.status);
}

impl Machine {
    pub(super) fn new() -> Machine {
        run("mount -t tmpfs tmpfs /run && mkdir /run/netns && ip link set lo up");
        run(&format!("ip link add br0 type bridge && ip addr add {NAME_SERVER}/24 dev br0"));
        run("ip link set br0 up");
        let machine = Machine { folder: tempfile::tempdir().unwrap(), names: Names::default() };
        // Bind now, so that the DNS server is up before the first pod starts.
        let socket = std::net::UdpSocket::bind((NAME_SERVER, 53)).unwrap();
        socket.set_nonblocking(true).unwrap();
        tokio::spawn(reply_names(UdpSocket::from_std(socket).unwrap(), machine.names.clone()));
        machine
    }

    /// Creates a pod of the stateful set and starts its container.
    pub(super) fn create_pod(&self, manifest: &Manifest, ordinal: usize) -> Pod {
        let name = format!("{}-{ordinal}", manifest.name);
        let address = self.connect(&name);
        let Manifest { service, namespace, .. } = manifest;
        let domain = format!("{namespace}.svc.cluster.local");
        let full_name = format!("{name}.{service}.{domain}");
        {
            let mut names = self.names.lock().unwrap();
            names.insert(full_name.clone(), vec![address]);
            for service in &manifest.services {
                names.entry(format!("{service}.{domain}")).or_default().push(address);
            }
        }
        let root = self.root(&name, manifest);
        let hosts = format!("127.0.0.1\tlocalhost\n{address}\t{full_name}\t{name}\n");
        let search = format!("{domain} svc.cluster.local cluster.local");
        let resolver = format!("nameserver {NAME_SERVER}\nsearch {search}\noptions ndots:5\n");
        for (file, text) in [
            ("hosts", hosts.as_str()),
            ("resolv.conf", resolver.as_str()),
            ("nsswitch.conf", "hosts: files dns\n"),
            ("hostname", name.as_str()),
        ] {
            std::fs::write(root.join("etc").join(file), text).unwrap();
        }
        let at = |port| SocketAddr::new(IpAddr::V4(address), port);
        let spec = ServerSpec {
            binary: self.start_script(&name, &root, manifest),
            name,
            grpc_addr: at(50_051),
            http_addr: at(manifest.probes[0].1),
            // The script replaces the environment by the manifest's.
            data_dir: PathBuf::new(),
            peers: Vec::new(),
            initial_members: 0,
            environment: Vec::new(),
            log_file: root.with_extension("log"),
        };
        Pod { server: Server::start(spec).unwrap(), manifest: manifest.clone() }
    }

    /// `kubectl cp`: copies a directory from the volume of one pod to that of another, with its owner.
    pub(super) fn copy(&self, directory: &str, from: &str, to: &str) {
        let volume = |pod: &str| self.folder.path().join(pod).with_extension("volume");
        let (from, to) = (volume(from).join(directory), volume(to));
        run(&format!("cp --archive {} {}", from.display(), to.display()));
    }

    /// Connects a new network namespace with this name.
    fn connect(&self, name: &str) -> Ipv4Addr {
        let number = self.names.lock().unwrap().len() + 2;
        let address = Ipv4Addr::new(10, 78, 0, u8::try_from(number).unwrap());
        run(&format!(
            "ip netns add {name} && ip link add v{number} type veth peer name eth0 netns {name}"
        ));
        run(&format!("ip link set v{number} master br0 && ip link set v{number} up"));
        run(&format!(
            "ip -n {name} addr add {address}/24 dev eth0 && ip -n {name} link set eth0 up"
        ));
        run(&format!("ip -n {name} link set lo up"));
        address
    }

    /// The directories of a pod's root file system, and its volume, which belongs to the pod's user.
    fn root(&self, name: &str, manifest: &Manifest) -> PathBuf {
        let root = self.folder.path().join(name);
        let mut directories = vec!["etc/alternatives", "usr", "proc", "dev", "programs"];
        directories.extend(manifest.empty.iter().map(|path| path.trim_start_matches('/')));
        directories.push(manifest.data.trim_start_matches('/'));
        for directory in directories {
            std::fs::create_dir_all(root.join(directory)).unwrap();
        }
        for link in ["bin", "sbin", "lib", "lib64"] {
            symlink(format!("usr/{link}"), root.join(link)).unwrap();
        }
        // Mirror the binary layout of the container image; see deploy/programs.sh.
        for program in ["ledger", "ledger-cli"] {
            std::fs::write(root.join("programs").join(program), "").unwrap();
        }
        for name in ["ledger-admin", "grpcurl"] {
            symlink("ledger-cli", root.join("programs").join(name)).unwrap();
        }
        let volume = root.with_extension("volume");
        std::fs::create_dir(&volume).unwrap();
        let (user, group) = manifest.user;
        run(&format!("chown {user}:{group} {0} && chmod 2775 {0}", volume.display()));
        root
    }

    /// Writes the container's start script. Each stage uses `exec`, so the server ends up with the script's process ID.
    fn start_script(&self, name: &str, root: &Path, manifest: &Manifest) -> PathBuf {
        let (root, volume) = (root.display(), root.with_extension("volume"));
        let [server, tool] = [server_program(), tool_program()].map(Path::display);
        let mut inside = format!(
            "hostname {name}\nmount --bind {root} {root}\ncd {root}\nmount --rbind /usr usr\n\
             mount --rbind /dev dev\nmount --rbind /proc proc\nmount --bind {} .{}\n\
             mount --bind {server} programs/ledger\nmount --bind {tool} programs/ledger-cli\n\
             mount --rbind programs usr/local/bin\n\
             mount --bind /etc/alternatives etc/alternatives\n",
            volume.display(),
            manifest.data,
        );
        for path in &manifest.empty {
            inside.push_str(&format!("mount -t tmpfs -o mode=1777,size=64m tmpfs .{path}\n"));
        }
        inside.push_str(&format!(
            "mount -o remount,bind,ro .\nexec chroot . {} {} {}\n",
            as_user(manifest),
            manifest.entry_point,
            manifest.arguments.join(" ")
        ));
        let (outer, inner) =
            (self.folder.path().join(format!("{name}.sh")), format!("{name}.in.sh"));
        let inner = self.folder.path().join(inner);
        let enter =
            format!("exec ip netns exec {name} unshare --uts --mount sh -e {}\n", inner.display());
        std::fs::write(&inner, inside).unwrap();
        std::fs::write(&outer, format!("#!/bin/sh\n{enter}")).unwrap();
        std::fs::set_permissions(&outer, std::fs::Permissions::from_mode(0o755)).unwrap();
        outer
    }
}

/// A command prefix: the pod's user without any capability, and the pod's environment.
fn as_user(manifest: &Manifest) -> String {
    let (user, group) = manifest.user;
    let environment = manifest.image_environment.iter().chain(&manifest.environment);
    let pairs: Vec<String> = environment.map(|(name, value)| format!("{name}={value}")).collect();
    format!(
        "setpriv --reuid={user} --regid={group} --clear-groups --no-new-privs --inh-caps=-all \
         --bounding-set=-all env -i PATH={PATH} HOME=/ {}",
        pairs.join(" ")
    )
}

impl Pod {
    pub(super) fn server_mut(&mut self) -> &mut Server {
        &mut self.server
    }

    /// Waits until all probes of the manifest succeed, as the kubelet does.
    pub(super) async fn wait_ready(&mut self, manifest: &Manifest) {
        self.server.wait_ready(READY_TIMEOUT).await.unwrap();
        let host = self.server.spec().http_addr.ip();
        for (path, port) in &manifest.probes {
            eventually(path, || probe(SocketAddr::new(host, *port), path)).await;
        }
    }

    fn command(&self, line: &str) -> Command {
        let process = self.server.process_id().expect("it runs");
        let user = as_user(&self.manifest);
        let mut command = Command::new("nsenter");
        command.args(["--target", &process.to_string(), "--mount", "--uts", "--net", "--root"]);
        command.arg("--wd").args(user.split_whitespace()).args(line.split_whitespace());
        command
    }

    /// Returns the pod's log, like `kubectl logs POD`.
    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(&self.server.spec().log_file).unwrap()
    }

    /// `kubectl exec POD -- LINE`: the output of the command, or how it failed.
    pub(super) fn try_exec(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        let complaint = String::from_utf8_lossy(&output.stderr);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        match output.status.success() {
            true => Ok(printed),
            false => Err(format!("{line}: {}\n{printed}\n{complaint}", output.status)),
        }
    }

    /// Like `try_exec`, but panics if the command fails.
    pub(super) fn exec(&self, line: &str) -> String {
        self.try_exec(line).unwrap_or_else(|error| panic!("{error}"))
    }

    pub(super) fn has_program(&self, name: &str) -> bool {
        self.command(&format!("which {name}")).output().unwrap().status.success()
    }
}

async fn probe(address: SocketAddr, path: &str) -> Result<(), String> {
    let query = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await?;
        std::io::Result::Ok(reply)
    };
    let reply = query.await.map_err(|error| error.to_string())?;
    if reply.split(' ').nth(1) == Some("200") { Ok(()) } else { Err(reply) }
}

/// Serves DNS address queries like the cluster DNS, returning all addresses of a headless service.
async fn reply_names(socket: UdpSocket, names: Names) {
    let mut packet = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut packet).await {
        let reply = reply(&packet[..length], &names.lock().unwrap());
        // The resolver retries if a response is lost.
        let _ = socket.send_to(&reply, from).await;
    }
}

/// Builds the response to one DNS query (RFC 1035, section 4).
fn reply(probe: &[u8], names: &BTreeMap<String, Vec<Ipv4Addr>>) -> Vec<u8> {
    let (mut labels, mut at) = (Vec::new(), 12);
    while probe[at] != 0 {
        let end = at + 1 + usize::from(probe[at]);
        labels.push(String::from_utf8_lossy(&probe[at + 1..end]).to_lowercase());
        at = end;
    }
    let end = at + 5;
    let is_address = probe[at + 1..at + 3] == [0, 1];
    let found = names.get(&labels.join("."));
    let addresses = found.filter(|_| is_address).map_or(&[][..], Vec::as_slice);
    let code = if found.is_some() { 0 } else { 3 };
    let count = u8::try_from(addresses.len()).unwrap();
    let mut reply = [&probe[..2], &[0x85, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0]].concat();
    reply.extend(&probe[12..end]);
    for address in addresses {
        // A pointer to the queried name, type A, class IN, a TTL of one second, and four bytes of data.
        reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4]);
        reply.extend(address.octets());
    }
    reply
}
