//! Forged and corrupted messages between nodes must not crash a node or be accepted by a replica.

use ledger_proto::internal;
use ledger_proto::internal::peer_client::PeerClient;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::alike::assert_alike;
use super::harness::*;
use super::unknown_peers::{Attacker, forged_message};

/// raft-rs message types: `MsgAppend`, `MsgRequestVote`, `MsgHeartbeat` and `MsgTimeoutNow`.
const APPEND: i32 = 3;
const VOTE: i32 = 5;
const HEARTBEAT: i32 = 8;
const TIMEOUT_NOW: i32 = 14;

/// A message as the Raft library encodes it.
#[derive(Clone, PartialEq, Message)]
struct RaftMessage {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    log_term: u64,
    #[prost(uint64, tag = "6")]
    index: u64,
    #[prost(message, repeated, tag = "7")]
    entries: Vec<RaftEntry>,
    #[prost(uint64, tag = "8")]
    commit: u64,
    #[prost(bytes = "vec", tag = "12")]
    context: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RaftEntry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

/// The publicly visible state of the `_system` replica on one node.
#[derive(Clone, Copy, Debug)]
struct Victim {
    replica_id: u64,
    term: u64,
    last_index: u64,
}

/// Forged messages to a replica from a sender outside its shard. Half of them impersonate `member`.
fn forged_messages(victim: Victim, member: u64) -> Vec<internal::GroupMessage> {
    let Victim { replica_id, term, last_index } = victim;
    let poison = |kind, term| RaftEntry { kind, term, index: last_index + 1, data: vec![0xFF; 9] };
    let append = |kind, term| RaftMessage {
        kind: APPEND,
        term,
        log_term: victim.term,
        index: last_index,
        entries: vec![poison(kind, term)],
        commit: last_index + 1,
        ..RaftMessage::default()
    };
    let plain = |kind, term| RaftMessage { kind, term, ..RaftMessage::default() };
    let heir = RaftMessage {
        log_term: u64::MAX / 4,
        index: u64::MAX / 4,
        context: b"CampaignTransfer".to_vec(),
        ..plain(VOTE, u64::MAX / 2)
    };
    let reported = [
        append(0, term + 1),
        append(2, term + 1),
        append(0, term),
        RaftMessage { commit: last_index, ..plain(HEARTBEAT, u64::MAX / 2) },
        plain(TIMEOUT_NOW, term),
        heir,
    ];
    let mut messages = Vec::new();
    for from in [member, 4_242_424_242] {
        for message in &reported {
            let payload = RaftMessage { to: replica_id, from, ..message.clone() }.encode_to_vec();
            messages.push(forged_message(from, replica_id, payload));
        }
    }
    messages
}

/// Connects to a node as a member without replicas. The stream ends when the sender is dropped.
async fn speak(
    attacker: &Attacker,
    address: &str,
    messages: Vec<internal::GroupMessage>,
) -> mpsc::Sender<internal::Frame> {
    let identity = attacker.prove(address, attacker.identity.clone()).await.unwrap();
    let store = identity.store_id.clone();
    let (frames, stream) = mpsc::channel(2);
    let first = internal::Frame {
        sender_store: store.clone(),
        sequence: 1,
        lane: internal::Lane::Data.into(),
        identity: Some(identity),
        ..internal::Frame::default()
    };
    let second = internal::Frame {
        sender_store: store,
        sequence: 2,
        messages,
        ..internal::Frame::default()
    };
    frames.send(first).await.unwrap();
    frames.send(second).await.unwrap();
    let mut peer = PeerClient::connect(format!("http://{address}")).await.unwrap();
    peer.exchange(ReceiverStream::new(stream)).await.unwrap();
    frames
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_raft_messages_from_non_member_are_rejected() {
    if !may_run_without_authorization() {
        return;
    }
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("forged", 1).await[0];
    let attacker = Attacker::joined(&cluster).await;
    let mut victims = Vec::new();
    for node in cluster.nodes() {
        let reported = node.status().await.unwrap().system.unwrap();
        let (replica_id, term, last_index) =
            (reported.incarnation, reported.term, reported.last_index);
        victims.push(Victim { replica_id, term, last_index });
    }
    let mut streams = Vec::new();
    for (number, address) in cluster.addresses().iter().enumerate() {
        let member = victims[(number + 1) % victims.len()].replica_id;
        let lies = forged_messages(victims[number], member);
        streams.push(speak(&attacker, address, lies).await);
    }
    for (number, server) in cluster.servers.iter().enumerate() {
        let rejected = eventually("the node counts the rejected messages", async || {
            let (_, text) = server.http_get("/metrics").await.map_err(|error| error.to_string())?;
            let name = "ledger_raft_messages_rejected_total";
            let count =
                |reason| metric(&text, &format!("{name}{{reason=\"{reason}\"}}")).unwrap_or(0.0);
            let counts = ["wrong_sender", "unknown_peer", "malformed"].map(count);
            if counts[0] >= 4.0 && counts[2] >= 2.0 {
                Ok(counts)
            } else {
                Err(format!("{counts:?}"))
            }
        });
        println!("node {number} rejected {:?}", rejected.await);
    }
    drop(streams);
    cluster.node(0).put_with_retry(vault, "still", b"here").await;
    cluster.client().await.ensure_namespace("the directory takes commands").await.unwrap();
    // A forged entry in a log would crash the node at its next start.
    for number in 0..cluster.servers.len() {
        cluster.servers[number].kill();
        cluster.resume(number).await;
    }
    cluster.node(1).put_with_retry(vault, "and", b"well").await;
    assert_alike(&cluster, &[vault]).await;
}

mod wire {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
    use tokio::net::{TcpListener, TcpStream};
    use tonic_types::StatusExt as _;

    use super::super::vaults::leaders_are_spread;
    use super::*;

    /// The node whose outgoing messages pass through the corrupting proxy.
    const NEAR: usize = 0;
    /// More vaults than shards, so that this node leads some of them.
    const VAULTS: usize = 9;

    /// A one-time corruption: flips `bit` in the byte at offset `at` from the next occurrence of `text`.
    #[derive(Clone, Copy, Debug)]
    struct Corruption {
        text: &'static [u8],
        at: isize,
        bit: u8,
    }

    #[derive(Clone, Default)]
    struct CorruptingProxy(Arc<Mutex<Option<Corruption>>>);

    impl CorruptingProxy {
        /// Starts the proxy in front of `address` and returns the proxy's address.
        async fn before(&self, address: String) -> String {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let local = listener.local_addr().unwrap().to_string();
            let cable = self.clone();
            tokio::spawn(async move {
                while let Ok((near, _)) = listener.accept().await {
                    let Ok(far) = TcpStream::connect(&address).await else { continue };
                    near.set_nodelay(true).unwrap();
                    far.set_nodelay(true).unwrap();
                    let (near, far) = (near.into_split(), far.into_split());
                    tokio::spawn(cable.clone().carry(near.0, far.1));
                    tokio::spawn(CorruptingProxy::default().carry(far.0, near.1));
                }
            });
            local
        }

        async fn carry(self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
            let mut bytes = vec![0; 256 * 1024];
            while let Ok(len @ 1..) = from.read(&mut bytes).await {
                self.corrupt(&mut bytes[..len]);
                if to.write_all(&bytes[..len]).await.is_err() {
                    return;
                }
            }
        }

        fn corrupt(&self, bytes: &mut [u8]) {
            let mut next = self.0.lock();
            let Some(Corruption { text, at, bit }) = *next else { return };
            let found = bytes.windows(text.len()).position(|window| window == text);
            if let Some(place) = found.and_then(|place| place.checked_add_signed(at)) {
                bytes[place] ^= bit;
                *next = None;
            }
        }
    }

    /// A cluster in which the near node reaches each peer through a corrupting proxy.
    async fn proxied_cluster() -> (Cluster, [CorruptingProxy; 2], Vec<VaultRef>) {
        let mut cluster = Cluster::start(3).await;
        let vaults = cluster.vaults("cable", VAULTS).await;
        let cables = [CorruptingProxy::default(), CorruptingProxy::default()];
        let mut dialled = Vec::new();
        for (address, cable) in cluster.addresses().into_iter().skip(NEAR + 1).zip(&cables) {
            dialled.push(format!("{address}={}", cable.before(address.clone()).await));
        }
        cluster.redirect(NEAR, &dialled).await;
        // Leaders do not move once they are balanced.
        leaders_are_spread(&cluster.nodes()).await;
        (cluster, cables, vaults)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupted_raft_message_is_detected_and_resent() {
        let (cluster, cables, vaults) = proxied_cluster().await;
        let near = cluster.node(NEAR);
        let vault =
            cluster.find_led(&vaults, |leader| leader == NEAR).await.expect("it leads some");

        // Corrupt a byte of a value, then the length prefix of a key, on the way to each follower.
        let value = b"a value that a bad cable changes on its way to both followers";
        let key = "a key whose length changes";
        for corruption in [
            Corruption { text: value, at: 2, bit: 1 },
            Corruption { text: key.as_bytes(), at: -1, bit: 0x40 },
        ] {
            for (number, cable) in (1..).zip(&cables) {
                let noticed = || cluster.metric(number, "ledger_peer_messages_corrupt_total");
                let before = noticed().await;
                // A corrupted byte may be lost with its connection, so repeat until one is detected.
                eventually("the corruption is detected", async || {
                    *cable.0.lock() = Some(corruption);
                    near.put_with_retry(vault, key, value).await;
                    let now = noticed().await;
                    if now > before { Ok(()) } else { Err((number, now)) }
                })
                .await;
                *cable.0.lock() = None;
            }
        }
        assert_alike(&cluster, &[vault]).await;
        for node in cluster.nodes() {
            assert_eq!(node.read(vault, key).await.unwrap().as_deref(), Some(&value[..]));
        }
        tokio::time::timeout(Duration::from_secs(30), cluster.assert_ready()).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupted_forwarded_request_is_never_written() {
        let (cluster, cables, vaults) = proxied_cluster().await;
        let near = cluster.node(NEAR);
        let vault = cluster.find_led(&vaults, |leader| leader != NEAR).await.expect("others lead");
        let value = b"a value that a bad cable changes on its way to the leader";
        let corruption = Corruption { text: value, at: 2, bit: 1 };
        let break_cables = || cables.iter().for_each(|cable| *cable.0.lock() = Some(corruption));
        let is_used = || cables.iter().any(|cable| cable.0.lock().is_none());

        // The forwarding node retries the write automatically.
        break_cables();
        near.put(vault, "written", value).await.unwrap();
        assert!(is_used());
        // After a rejected chunk, all later ones are rejected too, so the client has to resume the import.
        break_cables();
        let import = async || {
            let requests = import_of(vault, "imported", 1, "imported", value);
            durable_chunk(near.ledger().import_bulk(tokio_stream::iter(requests)).await?).await
        };
        let rejected = import().await;
        let rejected = assert_rejected(rejected, Code::Unavailable, "MESSAGE_DAMAGED");
        assert!(rejected.get_details_retry_info().is_some());
        assert_eq!(import().await.unwrap(), 1);
        for node in cluster.nodes() {
            for key in ["written", "imported"] {
                assert_eq!(node.read(vault, key).await.unwrap().as_deref(), Some(&value[..]));
            }
        }
        let mut noticed = 0.0;
        for number in 0..3 {
            let name = "ledger_requests_rejected_total{reason=\"checksum_mismatch\"}";
            noticed += cluster.metric(number, name).await;
        }
        assert_eq!(noticed, 2.0);
    }
}
