//! Manages local server processes for the demo and the tests: starting, probing, stopping and killing them.
//!
//! Only processes started by this module are signalled, and every wait has a timeout. The module also allocates their
//! loopback ports.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

/// Timeout for a process to become ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a process to exit after SIGTERM.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of trailing log bytes to include in errors.
const LOG_TAIL_BYTES: u64 = 4_000;
/// Ports are chosen below the system's ephemeral range, so that a stopped node's port is still free when it starts
/// again.
const PORT_FIRST: u32 = 20_000;
const PORT_COUNT: u32 = 12_000;
/// Ports that a process claims in one block.
const PORT_BLOCK_LEN: u16 = 50;

/// Error from managing a server process.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ProcessError {
    /// A file, directory, port or process could not be created.
    #[error("failed to {doing}: {source}")]
    System { doing: String, source: io::Error },
    #[error("node {name} exited with {status}; its log ends with:\n{log}")]
    Ended { name: String, status: ExitStatus, log: String },
    #[error("node {name} is not {awaited} after {waited:?}: {reply}; its log ends with:\n{log}")]
    TooLate { name: String, awaited: &'static str, waited: Duration, reply: String, log: String },
}

impl ProcessError {
    fn system(doing: impl Into<String>) -> impl FnOnce(io::Error) -> ProcessError {
        let doing = doing.into();
        move |source| ProcessError::System { doing, source }
    }
}

/// Launch configuration of a server.
#[derive(Clone, Debug)]
pub struct ServerSpec {
    /// Path of the server binary.
    pub binary: PathBuf,
    /// The node's name.
    pub name: String,
    /// gRPC listen address, which is also the advertised address.
    pub grpc_addr: SocketAddr,
    /// HTTP listen address.
    pub http_addr: SocketAddr,
    /// Data directory.
    pub data_dir: PathBuf,
    /// gRPC addresses of its peers.
    pub peers: Vec<String>,
    /// Number of initial members that bootstrap the cluster.
    pub initial_members: usize,
    /// Additional settings, as environment variables.
    pub environment: Vec<(String, String)>,
    /// File that receives standard output and standard error.
    pub log_file: PathBuf,
}

impl ServerSpec {
    /// The command that starts the server, without any settings from this process's environment.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        let ours = |name: &str| name.starts_with("LEDGER_") || name == "BOOTSTRAP_EXPECT";
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(ours)) {
            command.env_remove(name);
        }
        command
            .arg("serve")
            .env("LEDGER_NODE_ID", &self.name)
            .env("LEDGER_LISTEN_ADDR", self.grpc_addr.to_string())
            .env("LEDGER_HTTP_ADDR", self.http_addr.to_string())
            .env("LEDGER_ADVERTISE_ADDR", self.grpc_addr.to_string())
            .env("LEDGER_DATA_DIR", &self.data_dir)
            .env("LEDGER_PEERS", self.peers.join(","))
            .env("BOOTSTRAP_EXPECT", self.initial_members.to_string())
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null());
        command
    }
}

/// Plans `nodes` servers of one cluster under `root`, each configured with all of them, on currently free ports.
pub fn plan(binary: &Path, root: &Path, nodes: usize) -> Result<Vec<ServerSpec>, ProcessError> {
    let ports = free_ports(2 * nodes).map_err(ProcessError::system("find free ports"))?;
    let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let peers: Vec<String> = ports[..nodes].iter().map(|&port| local(port).to_string()).collect();
    let spec = |number: usize| ServerSpec {
        binary: binary.to_owned(),
        name: number.to_string(),
        grpc_addr: local(ports[number]),
        http_addr: local(ports[nodes + number]),
        data_dir: root.join(format!("node-{number}")),
        peers: peers.clone(),
        initial_members: nodes,
        // All nodes share the user's disk, so keep the reserve small.
        environment: vec![("LEDGER_DISK_RESERVE".to_owned(), "1MiB".to_owned())],
        log_file: root.join(format!("node-{number}.log")),
    };
    Ok((0..nodes).map(spec).collect())
}

/// Claims the block of ports around `port` until this process exits; false if another process has it. A TCP port is
/// free while its node restarts, so the claim is a UDP socket on the block's first port.
fn claim_port_block(port: u16) -> bool {
    static CLAIMS: Mutex<BTreeMap<u16, UdpSocket>> = Mutex::new(BTreeMap::new());
    let first = port - port % PORT_BLOCK_LEN;
    match CLAIMS.lock().unwrap_or_else(PoisonError::into_inner).entry(first) {
        Entry::Occupied(_) => true,
        Entry::Vacant(claim) => {
            UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).map(|socket| claim.insert(socket)).is_ok()
        }
    }
}

/// Unused ports. No other call returns the same ones, in this process or in another that runs at the same time.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let offset = std::process::id().wrapping_mul(97);
    let mut ports = Vec::with_capacity(count);
    for _ in 0..PORT_COUNT {
        if ports.len() == count {
            return Ok(ports);
        }
        let step = offset.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = u16::try_from(PORT_FIRST + step % PORT_COUNT).expect("the range is below 65536");
        if claim_port_block(port) && reserve_port(port).is_ok() {
            ports.push(port);
        }
    }
    Err(io::Error::new(io::ErrorKind::AddrInUse, "no free port in the range"))
}

/// Binds the port without listening on it. Fails if the port has a listener.
///
/// A child that another thread forks concurrently holds a copy of every socket until it calls `exec`, possibly after
/// the caller has dropped it. A copy that is not listening does not block a later bind.
fn reserve_port(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
    Ok(socket)
}

/// A server process, running or stopped. Dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    spec: ServerSpec,
    child: Option<Child>,
}

impl Server {
    /// Creates a server that is not running yet. [`Server::resume`] starts it.
    pub fn planned(spec: ServerSpec) -> Server {
        Server { spec, child: None }
    }

    /// Starts a process, without waiting until it is ready.
    pub fn start(spec: ServerSpec) -> Result<Server, ProcessError> {
        let mut server = Server::planned(spec);
        server.resume()?;
        Ok(server)
    }

    /// Starts the process again after it was stopped or killed, on the same data.
    pub fn resume(&mut self) -> Result<(), ProcessError> {
        assert!(self.child.is_none(), "node {} is already running", self.spec.name);
        let path = &self.spec.log_file;
        let opened = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
        let log = opened.map_err(ProcessError::system(format!("open {}", path.display())))?;
        let copy =
            log.try_clone().map_err(ProcessError::system("duplicate the log file descriptor"))?;
        // A separate process group, so that this process decides which terminal signals to forward.
        let spawned = self.spec.command().stdout(log).stderr(copy).process_group(0).spawn();
        let doing = format!("start {}", self.spec.binary.display());
        self.child = Some(spawned.map_err(ProcessError::system(doing))?);
        Ok(())
    }

    /// Returns the launch configuration.
    pub fn spec(&self) -> &ServerSpec {
        &self.spec
    }

    /// Returns the launch configuration for the next start.
    pub fn spec_mut(&mut self) -> &mut ServerSpec {
        &mut self.spec
    }

    /// Returns the gRPC address, as host:port.
    pub fn address(&self) -> String {
        self.spec.grpc_addr.to_string()
    }

    /// Returns the process ID, if the server is running.
    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Fails only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM to the process.
    pub fn terminate(&self) -> Result<(), ProcessError> {
        let child = self.child.as_ref().expect("a running process");
        kill_process(Pid::from_child(child), Signal::TERM)
            .map_err(|errno| ProcessError::system("signal the process")(errno.into()))
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub async fn stop(&mut self) -> Result<ExitStatus, ProcessError> {
        self.terminate()?;
        self.wait_exit(STOP_TIME_MAX).await
    }

    /// Waits for the process to exit.
    pub async fn wait_exit(&mut self, within: Duration) -> Result<ExitStatus, ProcessError> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.exit_status()? {
                self.child = None;
                return Ok(status);
            }
            if begun.elapsed() >= within {
                return Err(self.too_late("stopped", begun, "still running".to_owned()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the process reports that it is ready.
    pub async fn wait_ready(&mut self, within: Duration) -> Result<(), ProcessError> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.exit_status()? {
                self.child = None;
                let name = self.spec.name.clone();
                return Err(ProcessError::Ended { name, status, log: self.log_tail() });
            }
            let reply = match self.http_get("/readyz").await {
                Ok((200, _)) => return Ok(()),
                Ok((status, body)) => format!("{status} {}", body.trim()),
                Err(error) => error.to_string(),
            };
            if begun.elapsed() >= within {
                return Err(self.too_late("ready", begun, reply));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// True if the process currently reports that it is ready.
    pub async fn is_ready(&self) -> bool {
        matches!(self.http_get("/readyz").await, Ok((200, _)))
    }

    /// Fetches a path from its HTTP listener; returns status and body.
    pub async fn http_get(&self, path: &str) -> io::Result<(u16, String)> {
        let reply = tokio::time::timeout(HTTP_TIMEOUT, http_get(self.spec.http_addr, path));
        reply.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Returns the resident memory of the process in bytes, if it is running.
    pub fn resident_bytes(&self) -> Option<u64> {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process_id()?)).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kibibytes * 1024)
    }

    /// Returns the tail of the process's log.
    pub fn log_tail(&self) -> String {
        read_tail(&self.spec.log_file).unwrap_or_else(|error| format!("(no log: {error})"))
    }

    /// Lets the process keep running after this value is dropped.
    pub fn release(mut self) {
        self.child = None;
    }

    fn exit_status(&mut self) -> Result<Option<ExitStatus>, ProcessError> {
        let child = self.child.as_mut().expect("a running process");
        child.try_wait().map_err(ProcessError::system("poll the process status"))
    }

    fn too_late(&self, awaited: &'static str, begun: Instant, reply: String) -> ProcessError {
        let (name, waited) = (self.spec.name.clone(), begun.elapsed());
        ProcessError::TooLate { name, awaited, waited, reply, log: self.log_tail() }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts all servers and waits until they are ready.
pub async fn start_all(specs: Vec<ServerSpec>) -> Result<Vec<Server>, ProcessError> {
    let started: Result<Vec<Server>, ProcessError> = specs.into_iter().map(Server::start).collect();
    let mut servers = started?;
    for server in &mut servers {
        server.wait_ready(READY_TIMEOUT).await?;
    }
    Ok(servers)
}

async fn http_get(address: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await?;
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed HTTP response");
    let (head, body) = reply.split_once("\r\n\r\n").ok_or_else(malformed)?;
    let status = head.split(' ').nth(1).and_then(|word| word.parse().ok());
    Ok((status.ok_or_else(malformed)?, body.to_owned()))
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn free_ports_are_distinct_and_bindable() {
        let mut ports = free_ports(8).unwrap();
        ports.extend(free_ports(8).unwrap());
        for &port in &ports {
            // Simulates a forked child that still holds a copy of the socket.
            let _copy = reserve_port(port).unwrap();
            let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
            assert!(reserve_port(port).is_err(), "{port} has a listener");
        }
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 16);
    }

    #[test]
    fn port_block_is_claimed_by_one_process() {
        let port = free_ports(1).unwrap()[0];
        assert!(UdpSocket::bind((Ipv4Addr::LOCALHOST, port - port % PORT_BLOCK_LEN)).is_err());
        let below_range = (10_000..PORT_FIRST as u16).step_by(PORT_BLOCK_LEN.into());
        let mut foreign =
            below_range.filter_map(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok());
        let foreign = foreign.next().unwrap();
        assert!(!claim_port_block(foreign.local_addr().unwrap().port() + 1));
    }

    #[tokio::test]
    async fn server_exit_is_reported_with_log() {
        let folder = tempfile::tempdir().unwrap();
        let mut spec = plan(Path::new("/bin/ls"), folder.path(), 1).unwrap().remove(0);
        spec.environment.push(("LC_ALL".to_owned(), "C".to_owned()));
        let mut server = Server::start(spec).unwrap();
        let error = server.wait_ready(Duration::from_secs(10)).await.unwrap_err();
        let ProcessError::Ended { status, log, .. } = error else { panic!("{error}") };
        assert!(!status.success());
        assert!(log.contains("serve"), "{log}");
    }

    #[tokio::test]
    async fn server_wait_times_out_and_drop_kills() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("sleeper");
        std::fs::write(&script, "#!/bin/sh\nexec sleep 60\n").unwrap();
        let mut permissions = std::fs::metadata(&script).unwrap().permissions();
        std::os::unix::fs::PermissionsExt::set_mode(&mut permissions, 0o755);
        std::fs::set_permissions(&script, permissions).unwrap();
        let spec = plan(&script, folder.path(), 1).unwrap().remove(0);
        let mut server = Server::start(spec).unwrap();
        let error = server.wait_ready(Duration::from_millis(100)).await.unwrap_err();
        assert!(matches!(error, ProcessError::TooLate { awaited: "ready", .. }), "{error}");
        assert!(server.resident_bytes().is_some_and(|bytes| bytes > 0));
        let process = server.process_id().unwrap();
        drop(server);
        assert!(!Path::new(&format!("/proc/{process}")).exists());
    }
}
