//! Parses `host:port` addresses in settings, and derives a pod's DNS name within its StatefulSet.
//!
//! Errors suggest the correct form for common mistakes. This module does no I/O; the caller reads the hosts file.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::machine::Machine;

/// Default port of the gRPC listener.
const DEFAULT_PORT: u16 = 50_051;

/// Parses an address that other hosts can connect to. The error describes the mistake.
pub(super) fn host_port(text: &str) -> Result<String, String> {
    match problem(text) {
        None => Ok(text.to_owned()),
        Some(problem) => Err(format!("expected host:port; {problem}")),
    }
}

/// Parses a comma-separated list of addresses. A host without a port gets the default port.
pub(super) fn host_ports(text: &str) -> Result<Vec<String>, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let complete = |part: &str| match part.contains(':') {
        true => host_port(part),
        false => host_port(&format!("{part}:{DEFAULT_PORT}")),
    };
    parts.map(complete).collect()
}

/// Returns the default advertised address: `listen` itself, or the machine's name if `listen` is a wildcard address.
pub(super) fn default_advertise_addr(listen: SocketAddr, machine: Machine<'_>) -> String {
    match listen.ip().is_unspecified() {
        true => format!("{}:{}", machine.full_name.unwrap_or(machine.host_name), listen.port()),
        false => listen.to_string(),
    }
}

/// Returns the default headless service for peer discovery: this pod's own, or the one in the shipped manifests.
pub(super) fn headless_service(listen: SocketAddr, machine: Machine<'_>) -> String {
    match machine.full_name.and_then(service) {
        Some(service) => format!("{service}:{}", listen.port()),
        None => format!("inferadb-ledger:{DEFAULT_PORT}"),
    }
}

fn problem(text: &str) -> Option<String> {
    if let Some((scheme, rest)) = text.split_once("://") {
        let rest = rest.trim_end_matches('/');
        let instead = if problem(rest).is_none() { format!(": {rest}") } else { String::new() };
        return Some(format!("remove the {scheme}:// prefix{instead}"));
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return Some(format!("{text} has no port"));
    };
    if port.parse::<u16>().unwrap_or(0) == 0 {
        return Some(format!("invalid port {port:?}"));
    }
    if host.contains(':') && !host.starts_with('[') {
        let whole = text.parse::<Ipv6Addr>().is_ok() && host.parse::<Ipv6Addr>().is_err();
        let instead = if whole { format!("[{text}]:50051") } else { format!("[{host}]:{port}") };
        return Some(format!("an IPv6 address needs brackets: {instead}"));
    }
    let inside = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_named = |host: &str| {
        let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        !host.is_empty() && host.bytes().all(legal)
    };
    let address = match inside {
        Some(inside) => inside.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
        None => host.parse().ok(),
    };
    if address.is_some_and(|address| address.is_unspecified()) {
        return Some(format!(
            "{host} is a wildcard address: specify the address or name at which others can reach the node"
        ));
    }
    let is_host = address.is_some() || (inside.is_none() && is_named(host));
    (!is_host).then(|| format!("invalid host {host:?}"))
}

/// Returns the machine's fully qualified name from its hosts file: a name that starts with `host_name` and maps to a
/// non-loopback address. Returns `None` if there is none. Comments in the file may be in any encoding.
pub fn full_name(hosts: &[u8], host_name: &str) -> Option<String> {
    let hosts = String::from_utf8_lossy(hosts);
    let reaches = |address: &str| address.parse().is_ok_and(|ip: IpAddr| !ip.is_loopback());
    let is_full = |name: &&str| {
        name.strip_prefix(host_name).is_some_and(|rest| rest.len() > 1 && rest.starts_with('.'))
    };
    let lines = hosts.lines().filter_map(|line| line.split('#').next());
    let mut names = lines.filter_map(|line| {
        let mut words = line.split_whitespace();
        reaches(words.next()?).then(|| words.find(is_full))?
    });
    names.next().map(str::to_owned)
}

/// Extracts the headless service from a pod's fully qualified name, `POD.SERVICE.NAMESPACE.svc.DOMAIN`.
fn service(full_name: &str) -> Option<&str> {
    match full_name.split('.').collect::<Vec<_>>()[..] {
        [_, service, _, "svc", ..] => Some(service),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_port_rejects_mistakes_with_a_hint() {
        for good in ["10.0.0.7:1", "[::1]:24040", "LocalHost:50051", "ledger_0.a-b.svc:65535"] {
            assert_eq!(host_port(good).as_deref(), Ok(good));
        }
        for (bad, words) in [
            ("::1:24040", "brackets: [::1]:24040"),
            ("fd00::2", "brackets: [fd00::2]:50051"),
            ("fd00::2:24040", "brackets: [fd00::2]:24040"),
            ("http://127.0.0.1:24040", "remove the http:// prefix: 127.0.0.1:24040"),
            ("https://node:1/", "remove the https:// prefix: node:1"),
            ("http://::1:5", "remove the http:// prefix"),
            ("0.0.0.0:50051", "0.0.0.0 is a wildcard address"),
            ("[::]:50051", "[::] is a wildcard address"),
            ("node", "node has no port"),
            ("node:", "invalid port \"\""),
            ("node:0", "invalid port \"0\""),
            ("node:grpc", "invalid port \"grpc\""),
            (":50051", "invalid host \"\""),
            ("[::1:50051", "invalid host"),
            ("[node]:50051", "invalid host"),
            ("$(POD_NAME).ledger:50051", "invalid host"),
            ("a b:1", "invalid host"),
            ("node:1/path", "invalid port"),
        ] {
            let output = host_port(bad).unwrap_err();
            assert!(
                output.starts_with("expected host:port") && output.contains(words),
                "{bad}: {output}"
            );
        }
        assert_eq!(host_ports(" a:1 ,\nb:2,"), Ok(vec!["a:1".to_owned(), "b:2".to_owned()]));
        assert!(host_ports("a:1,::1:2").is_err());
    }

    const POD: &str = "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost\n\
        fe00::0\tip6-localnet\n10.244.1.7\tdev-ledger-0.dev-ledger.space.svc.example.org\tdev-ledger-0\n\
        # Entries added by HostAliases.\n10.1.1.1\tdev-ledger-0x.other\n";

    #[test]
    fn full_name_of_pod_includes_its_service() {
        let name = full_name(POD.as_bytes(), "dev-ledger-0").expect("it is there");
        assert_eq!(name, "dev-ledger-0.dev-ledger.space.svc.example.org");
        assert_eq!(service(&name), Some("dev-ledger"));
        assert_eq!(full_name(POD.as_bytes(), "dev-ledger"), None, "another host");
    }

    #[test]
    fn full_name_requires_matching_non_loopback_entry() {
        for hosts in
            ["", "127.0.1.1 box.example.org box", "10.0.0.1 box", "10.0.0.1 box.", "box.a box"]
        {
            assert_eq!(full_name(hosts.as_bytes(), "box"), None, "{hosts}");
        }
        let machine = full_name(b"# caf\xe9\n10.0.0.1 alias box.example.org # box.b", "box");
        assert_eq!(machine.as_deref(), Some("box.example.org"));
        assert_eq!(service("box.example.org"), None);
    }
}
