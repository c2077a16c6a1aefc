//! Checks that the network policies allow exactly the traffic that nodes need.
//!
//! Both Cilium and standard Kubernetes policies are supported.

use std::collections::BTreeSet;

use serde_norway::Value;

use super::{NAME, NAME_LABEL, NAMESPACE, container, list, text};

/// The kinds of policies, each of which must exist.
pub(super) const KINDS: [&str; 2] = ["CiliumNetworkPolicy", "NetworkPolicy"];
/// The required ingress flows: the client's name label and the node's port name.
const FLOWS: [(&str, &str); 5] = [
    ("inferadb-engine", "grpc"),
    ("inferadb-control", "grpc"),
    ("inferadb-ledger-backup", "grpc"),
    (NAME, "grpc"),
    ("prometheus", "http"),
];
/// The wildcard for a rule that names no peer or no port.
const ANY: &str = "anybody";

/// A peer and a port.
type Flow = (String, String);

/// Returns the problems of a network policy for the nodes of `stateful_set`.
pub(super) fn messages(policy: &Value, stateful_set: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    if text(policy, &["metadata", "namespace"]) != NAMESPACE {
        messages.push(format!("is not in namespace {NAMESPACE}"));
    }
    let selector =
        ["endpointSelector", "podSelector"].map(|key| &policy["spec"][key]["matchLabels"]);
    if !selector.iter().any(|labels| text(labels, &[NAME_LABEL]) == NAME) {
        messages.push(format!("does not select {NAME_LABEL}={NAME}"));
    }
    let ports = list(container(stateful_set), "ports");
    let number = |name: &str| {
        let port = ports.iter().find(|port| text(port, &["name"]) == name);
        port.map(|port| text(port, &["containerPort"])).unwrap_or_default()
    };
    let needed: BTreeSet<Flow> =
        FLOWS.iter().map(|(from, port)| ((*from).to_owned(), number(port))).collect();
    let allowed = flows(&policy["spec"], "ingress", ["fromEndpoints", "from"]);
    let missing = needed.difference(&allowed);
    messages.extend(missing.map(|(from, port)| format!("blocks {from} from port {port}")));
    let surplus = allowed.difference(&needed);
    messages.extend(surplus.map(|(from, port)| format!("lets {from} reach port {port}")));
    let outward = flows(&policy["spec"], "egress", ["toEndpoints", "to"]);
    if !outward.contains(&(NAME.to_owned(), number("grpc"))) {
        messages.push("blocks traffic between nodes".to_owned());
    }
    if !outward.iter().any(|(_, port)| port == "53") {
        messages.push("blocks DNS queries".to_owned());
    }
    messages
}

/// Allowed peers and ports in one direction. `peers` has the names of the peer fields in both kinds of policy.
fn flows(spec: &Value, direction: &str, peers: [&str; 2]) -> BTreeSet<Flow> {
    let mut flows = BTreeSet::new();
    for rule in list(spec, direction) {
        let named = peers.iter().flat_map(|key| list(rule, key)).map(|peer| {
            let labels = [&peer["matchLabels"], &peer["podSelector"]["matchLabels"]];
            let names = labels.map(|labels| text(labels, &[NAME_LABEL]));
            names.into_iter().find(|name| !name.is_empty()).unwrap_or_else(|| ANY.to_owned())
        });
        let by_port = list(rule, "toPorts").iter().flat_map(|ports| list(ports, "ports"));
        let ports = by_port.chain(list(rule, "ports")).map(|port| text(port, &["port"]));
        for who in or_any(named) {
            flows.extend(or_any(ports.clone()).into_iter().map(|port| (who.clone(), port)));
        }
    }
    flows
}

/// A rule that lists no peers or ports matches all of them.
fn or_any(names: impl Iterator<Item = String>) -> Vec<String> {
    let names: Vec<String> = names.collect();
    if names.is_empty() { vec![ANY.to_owned()] } else { names }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATEFUL_SET: &str =
        include_str!("../../../deploy/flux/apps/base/ledger/statefulset.yaml");
    const POLICIES: [&str; 2] = [
        include_str!("../../../deploy/policies/network-policies/production/ledger-policy.yaml"),
        include_str!("../../../deploy/policies/network-policies/base/ledger-policy.yaml"),
    ];

    fn findings(policy: &str, from: &str, to: &str) -> String {
        assert!(policy.contains(from), "{from} is gone");
        let policy: Value = serde_norway::from_str(&policy.replacen(from, to, 1)).unwrap();
        messages(&policy, &serde_norway::from_str(STATEFUL_SET).unwrap()).join("\n")
    }

    #[test]
    fn shipped_policies_pass_and_broken_ones_fail() {
        for policy in POLICIES {
            assert_eq!(findings(policy, "", ""), "");
            for (from, to, message) in [
                ("name: inferadb-engine", "name: engine", "blocks inferadb-engine from port 50051"),
                ("name: inferadb-control", "name: web", "lets web reach port 50051"),
                ("name: prometheus", "name: grafana", "blocks prometheus from port 9090"),
                ("namespace: inferadb", "namespace: default", "is not in namespace"),
                ("egress:", "other:", "blocks traffic between nodes"),
            ] {
                assert!(findings(policy, from, to).contains(message), "{from} -> {to}");
            }
        }
        let open = findings(
            POLICIES[1],
            "    - from:\n        - podSelector:",
            "    - of:\n        - podSelector:",
        );
        assert!(open.contains("lets anybody reach port 50051"), "{open}");
        let open = findings(POLICIES[0], "    - fromEndpoints:", "    - from_endpoints:");
        assert!(open.contains("lets anybody reach port 50051"), "{open}");
    }
}
