//! Cluster backups: created under load, verified offline, and restored into a new cluster, as a copy, or in place.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Stdio;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use ledger_client::{ExportOptions, Reason, Relationship};
use ledger_types::Operation;
use serde_json::Value;

use super::backup_job::{
    nightly_job_fails_without_cluster, nightly_job_keeps_newest_snapshots,
    nightly_job_sets_corrupt_snapshot_aside,
};
use super::command_line::Tool;
use super::harness::*;
use super::load::Load;
use super::points::Points;

/// Number of entities with large values; enough to interrupt a restore midway.
const LARGE: usize = 600;
const LARGE_BYTES: usize = 48 * 1024;

/// Entities by key, with value, expiry time and version, and relationships.
pub(super) type Held = (BTreeMap<String, (Vec<u8>, u64, u64)>, BTreeSet<Relationship>);

/// The contents of a vault, now or at a height.
pub(super) async fn held(client: &Client, vault: VaultRef, at_height: Option<u64>) -> Held {
    let mut held = Held::default();
    let mut export = client.export(vault, ExportOptions { at_height, ..ExportOptions::default() });
    let mut count = 0;
    while let Some(chunk) = export.next().await.unwrap() {
        count += chunk.entities.len() + chunk.relationships.len();
        let entities = chunk.entities.into_iter();
        held.0.extend(entities.map(|one| (one.key, (one.value, one.expires_at, one.version))));
        held.1.extend(chunk.relationships);
    }
    assert_eq!(held.0.len() + held.1.len(), count, "an item was exported twice");
    held
}

/// The contents without versions, which restart in a copy.
pub(super) fn unversioned(held: &Held) -> Held {
    let mut held = held.clone();
    held.0.values_mut().for_each(|(_, _, version)| *version = 0);
    held
}

fn set(key: &str, value: &[u8], expires_at: u64) -> Operation {
    let (key, value) = (key.to_owned(), value.to_vec());
    Operation::SetEntity { key, value, expires_at, condition: None }
}

fn delete(key: &str) -> Operation {
    Operation::DeleteEntity { key: key.to_owned() }
}

fn grant(resource: &str, subject: &str) -> Operation {
    let (resource, subject) = (resource.to_owned(), subject.to_owned());
    Operation::CreateRelationship { resource, relation: "viewer".to_owned(), subject }
}

fn revoke(resource: &str, subject: &str) -> Operation {
    let (resource, subject) = (resource.to_owned(), subject.to_owned());
    Operation::DeleteRelationship { resource, relation: "viewer".to_owned(), subject }
}

/// Writes some history: updates, deletions and expiry times.
async fn fill(client: &Client, vault: VaultRef) {
    for round in 0..20 {
        let value = format!("value {round}");
        let mut operations = vec![
            set("changed", value.as_bytes(), 0),
            set(&format!("key-{round}"), value.as_bytes(), 0),
            set(&format!("later-{round}"), b"v", 4_102_444_800 + round),
            grant(&format!("doc:{round}"), "user:ann"),
            grant("doc:all", &format!("user:{round}")),
        ];
        if round % 3 == 0 {
            operations.push(delete(&format!("key-{round}")));
            operations.push(revoke(&format!("doc:{round}"), "user:ann"));
        }
        client.write(vault, operations).await.unwrap();
    }
}

/// The vaults in a snapshot's manifest, without `_system`, with their number of blocks.
fn vaults_of(manifest: &Value) -> Vec<(VaultRef, u64)> {
    let id = |value: &Value| value.as_str().unwrap().parse().unwrap();
    let vaults = manifest["vaults"].as_array().unwrap().iter();
    let vaults = vaults.map(|one| {
        let vault = VaultRef::new(id(&one["namespace_id"]), id(&one["vault_id"]));
        (vault, one["blocks"].as_u64().unwrap())
    });
    vaults.filter(|(vault, _)| *vault != VaultRef::SYSTEM).collect()
}

/// Kills the CLI while it writes a snapshot. Only the partial file exists afterwards.
fn kill_during_snapshot_create(tool: &Tool) {
    let file = tool.folder.join("backups/all.tar.gz");
    let has_part = || {
        let entries = std::fs::read_dir(file.parent().unwrap()).into_iter().flatten().flatten();
        let mut parts = entries.filter(|entry| entry.path().extension() == Some("part".as_ref()));
        parts.any(|part| part.metadata().is_ok_and(|part| part.len() > 0))
    };
    let mut command = tool.command("snapshot create backups/all.tar.gz");
    let mut create = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let begun = Instant::now();
    while !has_part() {
        assert!(begun.elapsed() < WAIT_MAX, "nothing was written");
        assert!(
            create.try_wait().unwrap().is_none(),
            "the snapshot finished before it could be killed"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
    create.kill().unwrap();
    create.wait().unwrap();
    assert!(has_part() && !file.exists());
}

/// Snapshots a three-node cluster under load, and returns each vault's contents as of the snapshot.
async fn snapshot_of_a_busy_cluster(folder: &Path) -> BTreeMap<VaultRef, Held> {
    let points = Points::new();
    let settings = [("LEDGER_SHARDS", "2"), points.setting()];
    let cluster = Cluster::start_with(3, &settings).await;
    let client = cluster.client().await;
    let vaults = cluster.vaults("acme", 3).await;
    let own = VaultRef::new(vaults[0].namespace.0, 0);
    for vault in [own, vaults[0]] {
        fill(&client, vault).await;
    }
    for number in 0..LARGE {
        let value: Vec<u8> = std::iter::repeat_with(rand::random).take(LARGE_BYTES).collect();
        client.write(vaults[2], vec![set(&format!("large-{number}"), &value, 0)]).await.unwrap();
    }
    let mut busy = Load::start(&client, &vaults[1..2], 1);
    busy.wait_more(10).await;
    let tool = Tool::at(folder, &cluster);
    tokio::task::block_in_place(|| kill_during_snapshot_create(&tool));
    let before = busy.acknowledged();
    let made = tokio::task::block_in_place(|| tool.json("snapshot create backups/all.tar.gz"));
    busy.finish().await;
    assert_eq!((&made["namespaces"], &made["vaults"]), (&1.into(), &4.into()), "{made}");
    tool.rejects("snapshot create backups/all.tar.gz", 1, &["already"]);
    tool.json("--trust-on-first-use trust export old.trust");
    let manifest = tool.json("--trust old.trust snapshot verify backups/all.tar.gz");
    // A node cannot omit a vault from a snapshot by falsely claiming that it was deleted.
    points.set("blocks::deleted=return").await;
    tool.rejects("snapshot create backups/part.tar.gz", 1, &["is not deleted"]);
    points.set("").await;
    let mut all = BTreeMap::new();
    for (vault, blocks) in vaults_of(&manifest) {
        let at_height = Some(blocks - 1).filter(|height| *height > 0);
        all.insert(vault, held(&client, vault, at_height).await);
    }
    // Each write adds one key, and all writes update one shared key.
    let seen = all[&vaults[1]].0.len() as u64 - 1;
    assert!(seen >= before, "{seen} of {before} acknowledged writes are in the snapshot");
    vault_deleted_while_read_is_left_out(&tool, &client, vaults[2]).await;
    all
}

/// Writes the snapshot to a pipe, whose backpressure stalls the CLI inside the large vault until that vault is deleted.
async fn vault_deleted_while_read_is_left_out(tool: &Tool, client: &Client, large: VaultRef) {
    let mut command = tool.command("snapshot create -");
    let mut create = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut pipe = create.stdout.take().unwrap();
    let mut bytes = vec![0; LARGE * LARGE_BYTES / 4];
    tokio::task::block_in_place(|| pipe.read_exact(&mut bytes)).unwrap();
    client.delete_vault(large).await.unwrap();
    tokio::task::block_in_place(|| pipe.read_to_end(&mut bytes)).unwrap();
    assert!(create.wait().unwrap().success());
    std::fs::write(tool.folder.join("backups/part.tar.gz"), bytes).unwrap();
    let part = vaults_of(&tool.json("snapshot verify backups/part.tar.gz"));
    assert!(!part.is_empty() && part.iter().all(|(vault, _)| *vault != large), "{part:?}");
}

/// Starts a restore, and kills the CLI as soon as `look` observes partial progress.
async fn kill_restore_midway<T, F>(tool: &Tool, line: &str, mut look: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    let mut command = tool.command(line);
    let mut restore = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let begun = Instant::now();
    let seen = loop {
        assert!(begun.elapsed() < WAIT_MAX, "{line}: observed no progress");
        assert!(restore.try_wait().unwrap().is_none(), "{line} finished before it could be killed");
        if let Some(seen) = look().await {
            break seen;
        }
    };
    restore.kill().unwrap();
    restore.wait().unwrap();
    seen
}

/// Restores one vault, with its history, into the new cluster. The others can be restored later although it is in use.
async fn restore_single_vault_first(
    tool: &Tool,
    client: &Client,
    vault: VaultRef,
    expected: &Held,
) {
    let restore = format!("snapshot restore backups/all.tar.gz -n acme -v {}", vault.vault);
    let restored = tool.json(&restore);
    assert_eq!((&restored["namespaces"], &restored["vaults"]), (&1.into(), &2.into()));
    let vaults = client.vaults(None).await.unwrap();
    assert_eq!(vaults.iter().map(|one| one.vault).collect::<Vec<_>>(), [vault]);
    assert!(held(client, vault, None).await == *expected, "vault {vault} differs");
    client.write(vault, vec![set("meanwhile", b"1", 0)]).await.unwrap();
    client.write(vault, vec![delete("meanwhile")]).await.unwrap();
}

/// Kills the CLI while the vault with large values is partially restored.
async fn kill_during_restore(tool: &Tool, client: &Client) {
    let vault = kill_restore_midway(tool, "snapshot restore backups/all.tar.gz", || async {
        let vaults = client.vaults(None).await.unwrap();
        // Look for the vault with large values.
        let is_half_there = |one: &&ledger_client::Vault| {
            one.vault.vault.0 == 3 && one.status == v1::VaultStatus::Restoring && one.height > 20
        };
        vaults.iter().find(is_half_there).map(|one| one.vault)
    })
    .await;
    // A partially restored vault has stale state, so reads must be rejected.
    let impatient = client.with_deadline(Duration::from_millis(300));
    let read = impatient.read(vault, "large-0", ledger_client::Consistency::Eventual).await;
    let error = read.expect_err("the vault is not complete");
    assert!(
        error.to_string().contains("being restored") || error.reason() == Some(&Reason::NotReady)
    );
}

/// Kills the CLI during `restore --as`. The new name does not exist until a retry completes the restore.
async fn kill_during_restore_as_copy(
    tool: &Tool,
    client: &Client,
    expected: &BTreeMap<VaultRef, Held>,
) {
    let restore = "snapshot restore backups/all.tar.gz -n acme --as copy";
    kill_restore_midway(tool, restore, || async {
        let part = client.namespace_by_name("copy.part").await.ok()?;
        let vaults = client.vaults(Some(part.id)).await.unwrap();
        vaults.iter().any(|one| one.vault.vault.0 == 3 && one.height > 0).then_some(())
    })
    .await;
    let error = client.namespace_by_name("copy").await.expect_err("the copy is not complete");
    assert_eq!(error.reason(), Some(&Reason::NamespaceNotFound));
    tool.json(restore);
    let copy = client.namespace_by_name("copy").await.unwrap().id;
    for (vault, expected) in expected {
        let copied = held(client, VaultRef { namespace: copy, ..*vault }, None).await;
        assert!(unversioned(&copied) == unversioned(expected), "the copy of {vault} differs");
    }
    let error = client.namespace_by_name("copy.part").await.expect_err("the namespace was renamed");
    assert_eq!(error.reason(), Some(&Reason::NamespaceNotFound));
}

/// Kills the CLI during an in-place restore. Each key then has either its old or its restored value, and a retry
/// restores the rest.
async fn kill_during_in_place_restore(
    tool: &Tool,
    client: &Client,
    vault: VaultRef,
    before: &Held,
) {
    let wrong = |number| set(&format!("large-{number}"), b"wrong", 0);
    let height = client.write(vault, (0..LARGE).map(wrong).collect()).await.unwrap().height;
    let restore = "snapshot restore backups/all.tar.gz -n acme --in-place --confirm";
    let restore = format!("{restore} {}", cluster_id(tool, restore));
    kill_restore_midway(tool, &restore, || async {
        (client.tip(vault).await.unwrap().height > height + 1).then_some(())
    })
    .await;
    let halfway = held(client, vault, None).await;
    let is_wrong = |key: &String| halfway.0[key].0 == b"wrong";
    let wrong = before.0.keys().filter(|key| is_wrong(key)).count();
    assert!((1..LARGE).contains(&wrong), "{wrong} of {LARGE} are wrong");
    let is_known =
        |(key, one): (&String, &(Vec<u8>, u64, u64))| is_wrong(key) || halfway.0[key].0 == one.0;
    assert!(before.0.iter().all(is_known));
    tool.json(&restore);
    assert!(unversioned(&held(client, vault, None).await) == unversioned(before));
}

/// The cluster ID, parsed from the error that the CLI prints for a wrong one.
fn cluster_id(tool: &Tool, restore: &str) -> String {
    let output = tool.fails(&format!("{restore} 00"), 64);
    output.split("--confirm ").nth(1).unwrap().split(' ').next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rebuilds_lost_cluster_with_history() {
    let folder = tempfile::tempdir().unwrap();
    let expected = snapshot_of_a_busy_cluster(folder.path()).await;
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let tool = Tool::at(folder.path(), &cluster);
    let restore = "snapshot restore backups/all.tar.gz";
    assert_eq!(tool.json(&format!("{restore} --dry-run"))["dry_run"], true);
    assert_eq!(client.namespaces().await.unwrap(), []);
    let (first, held_first) = expected.iter().find(|(vault, _)| vault.vault.0 == 1).unwrap();
    restore_single_vault_first(&tool, &client, *first, held_first).await;
    kill_during_restore(&tool, &client).await;
    let continued = tool.json(restore);
    assert_eq!(continued["vaults"], 4, "{continued}");
    assert_ne!(continued["already_there"], 4, "{continued}");
    let repeated = tool.json(restore);
    assert_eq!(repeated["already_there"], 4, "{repeated}");
    for (vault, expected) in &expected {
        // Versions and expiry times are the same, too.
        assert!(held(&client, *vault, None).await == *expected, "vault {vault} differs");
    }
    // A client that trusted the lost cluster detects that this is a different one.
    tool.fails("--trust-on-first-use get -n acme -v 1 --key changed", 2);
    std::fs::remove_dir_all(folder.path().join("state")).unwrap();
    let audited = tool.json("--trust-on-first-use audit -n acme -v 1 --values");
    assert_eq!(audited["recoveries"].as_array().unwrap().len(), 1, "{audited}");
    let checked = tool.json("vault check-integrity -n acme -v 1 --full");
    assert_eq!(checked[0]["healthy"], true, "{checked}");
    let vault = VaultRef::new(expected.keys().next().unwrap().namespace.0, 1);
    client.write(vault, vec![set("changed", b"after", 0)]).await.unwrap();
    let history = tool.reports("history -n acme -v 1 --key changed --linearizable -o json");
    assert!(history.contains(r#""versions":21,"#), "{history}");
    // IDs are not reused.
    let next = client.create_vault(vault.namespace).await.unwrap().0;
    assert_eq!(next.vault.0, 4);
    assert!(client.create_namespace("other").await.unwrap() > vault.namespace);
    tool.rejects(restore, 1, &["other"]);
    // A snapshot of the new cluster contains the old chains, with new signatures.
    tool.json("snapshot create backups/next.tar.gz");
    tool.json("snapshot verify backups/next.tar.gz");
    tool.rejects("--trust old.trust snapshot verify backups/next.tar.gz", 2, &["another cluster"]);

    kill_during_restore_as_copy(&tool, &client, &expected).await;
    let (large, before) = expected.iter().find(|(vault, _)| vault.vault.0 == 3).unwrap();
    kill_during_in_place_restore(&tool, &client, *large, before).await;
}

/// The entries of a tar archive, as (name, content offset, length).
fn files(tar: &[u8]) -> Vec<(String, usize, usize)> {
    let (mut files, mut at) = (Vec::new(), 0);
    while tar[at] != 0 {
        let text = |from: usize, len: usize| {
            let bytes = tar[at + from..at + from + len].split(|byte| *byte == 0).next().unwrap();
            String::from_utf8(bytes.to_vec()).unwrap()
        };
        let size = usize::from_str_radix(text(124, 12).trim(), 8).unwrap();
        files.push((text(0, 100), at + 512, size));
        at += 512 + size.div_ceil(512) * 512;
    }
    files
}

fn packed(tar: &[u8]) -> Vec<u8> {
    let mut out = GzEncoder::new(Vec::new(), Compression::fast());
    out.write_all(tar).unwrap();
    out.finish().unwrap()
}

/// Any modification of a snapshot fails verification, even if the archive is recompressed.
fn assert_snapshot_tampering_is_detected(tool: &Tool, file: &Path) {
    let whole = std::fs::read(file).unwrap();
    let mut tar = Vec::new();
    GzDecoder::new(&whole[..]).read_to_end(&mut tar).unwrap();
    let verified = |bytes: &[u8]| {
        std::fs::write(tool.folder.join("corrupt.tar.gz"), bytes).unwrap();
        tool.command("snapshot verify corrupt.tar.gz").output().unwrap()
    };
    let rejected = |bytes: &[u8], what: &str| {
        let output = verified(bytes);
        assert_eq!(output.status.code(), Some(2), "{what}: {output:?}");
    };
    for end in [0, 1, 100, whole.len() / 2, whole.len() - 9, whole.len() - 1] {
        rejected(&whole[..end], &format!("cut at {end}"));
    }
    rejected(&[&whole[..], b"x"].concat(), "a byte more");
    rejected(&[&whole[..], &whole].concat(), "twice");
    rejected(b"{\"key\":\"a\"}\n", "another file");
    for number in 0..60 {
        // Skip the gzip header, in which some bits are ignored.
        let at = 10 + (whole.len() - 10) * number / 60;
        let mut corrupt = whole.clone();
        corrupt[at] ^= 0x10;
        let mut content = Vec::new();
        // A flipped back-reference may point at identical bytes, which leaves the content unchanged.
        let is_same =
            GzDecoder::new(&corrupt[..]).read_to_end(&mut content).is_ok() && content == tar;
        let expected = if is_same { 0 } else { 2 };
        assert_eq!(verified(&corrupt).status.code(), Some(expected), "byte {at}");
    }
    let files = files(&tar);
    assert!(files.len() > 10, "{files:?}");
    for (name, from, len) in &files {
        for at in [*from, from + len / 2, from + len - 2] {
            let mut forged = tar.clone();
            forged[at] ^= 1;
            // The snapshot time is unsigned, but is stored in two files.
            rejected(&packed(&forged), &format!("{name} at {}", at - from));
        }
        let mut renamed = tar.clone();
        renamed[from - 512] ^= 1;
        rejected(&packed(&renamed), &format!("{name} under another name"));
        let without = [&tar[..from - 512], &tar[from + len.div_ceil(512) * 512..]].concat();
        rejected(&packed(&without), &format!("{name} left out"));
    }
    std::fs::write(tool.folder.join("same.tar.gz"), packed(&tar)).unwrap();
    tool.json("snapshot verify same.tar.gz");
    // An I/O error is not reported as corruption.
    tool.fails("snapshot verify .", 1);
}

/// Simulates accidental changes after the snapshot.
async fn make_accidental_changes(client: &Client, vault: VaultRef) {
    let (mut first, mut second) = (Vec::new(), Vec::new());
    for round in 0..20 {
        first.push(revoke("doc:all", &format!("user:{round}")));
        second.push(set(&format!("key-{round}"), b"wrong", 0));
    }
    second.extend([delete("changed"), set("new", b"1", 0), grant("doc:secret", "user:eve")]);
    client.write(vault, first).await.unwrap();
    client.write(vault, second).await.unwrap();
}

async fn restore_namespace_as_copy(tool: &Tool, client: &Client, expected: &Held) {
    let restore = format!("snapshot restore {SNAPSHOT} -n acme");
    tool.rejects(&restore, 1, &["--as"]);
    tool.rejects(&format!("{restore} --as acme"), 1, &["already"]);
    tool.rejects(&format!("snapshot restore {SNAPSHOT} -n nobody --as x"), 1, &["it has acme"]);
    tool.json(&format!("{restore} --as copy --dry-run"));
    assert_eq!(client.namespaces().await.unwrap().len(), 1);
    tool.json(&format!("{restore} --as copy"));
    let copy = client.namespace_by_name("copy").await.unwrap().id;
    let copy = VaultRef::new(copy.0, 1);
    assert_eq!(unversioned(&held(client, copy, None).await), unversioned(expected));
    let height = client.tip(copy).await.unwrap().height;
    tool.json(&format!("{restore} --as copy"));
    assert_eq!(client.tip(copy).await.unwrap().height, height, "nothing is written twice");
}

/// Restores a single vault of the snapshot under a new namespace name.
async fn restore_vault_as_copy(tool: &Tool, client: &Client, expected: &Held) {
    let restore = format!("snapshot restore {SNAPSHOT} -n acme");
    tool.fails(&format!("snapshot restore {SNAPSHOT} -v 1"), 64);
    tool.rejects(&format!("{restore} -v 9 --as alone"), 1, &["no vault 9", "it has 0, 1, 2"]);
    tool.json(&format!("{restore} -v 1 --as alone"));
    let alone = client.namespace_by_name("alone").await.unwrap().id;
    let vaults = client.vaults(Some(alone)).await.unwrap();
    let vaults: Vec<VaultRef> = vaults.iter().map(|one| one.vault).collect();
    assert_eq!(vaults, [VaultRef::new(alone.0, 1)]);
    assert_eq!(unversioned(&held(client, vaults[0], None).await), unversioned(expected));
    // Further vaults cannot be added to a namespace that is in use.
    tool.rejects(&format!("{restore} --as alone"), 1, &["already"]);
}

/// Restores one vault in place. The namespace's own entities are left unchanged.
async fn restore_one_vault_in_place(
    tool: &Tool,
    client: &Client,
    vault: VaultRef,
    expected: &Held,
    in_place: &str,
) {
    let own = VaultRef::new(vault.namespace.0, 0);
    client.write(own, vec![set("new", b"1", 0)]).await.unwrap();
    let corrected = tool.json(&format!("{in_place} -n acme -v {}", vault.vault));
    let corrected = corrected["vaults"].as_array().unwrap();
    assert!(corrected.len() == 1 && corrected[0]["changes"] == 43, "{corrected:?}");
    assert_eq!(unversioned(&held(client, vault, None).await), unversioned(expected));
    assert!(held(client, own, None).await.0.contains_key("new"));
}

/// The path that the operators' guide uses, inside a node's data directory.
const SNAPSHOT: &str = "data/backups/snapshot-20240115.tar.gz";

#[tokio::test(flavor = "multi_thread")]
async fn restore_reverts_mistakes_in_live_cluster() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let vault = cluster.vaults("acme", 2).await[0];
    fill(&client, vault).await;
    let (tool, data) = (Tool::of(&cluster), cluster.servers[0].spec().data_dir.clone());
    std::os::unix::fs::symlink(&data, tool.folder.join("data")).unwrap();
    // Use a pod's environment, which has no user state directory.
    let mut create = tool.command(&format!("snapshot create {SNAPSHOT}"));
    create.env_remove("LEDGER_STATE_DIR").env("LEDGER_DATA_DIR", &data);
    let output = create.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success() && printed.contains("copy it elsewhere"), "{printed}");
    let piped = tool.command("snapshot create - -n acme -v 1").output().unwrap();
    std::fs::write(tool.folder.join("piped.tar.gz"), piped.stdout).unwrap();
    tool.json("snapshot verify piped.tar.gz");
    assert_snapshot_tampering_is_detected(&tool, &tool.folder.join(SNAPSHOT));
    nightly_job_keeps_newest_snapshots(&tool);
    nightly_job_sets_corrupt_snapshot_aside(&tool);

    let expected = held(&client, vault, None).await;
    make_accidental_changes(&client, vault).await;
    tool.rejects(&format!("snapshot restore {SNAPSHOT}"), 1, &["--in-place", "acme"]);
    restore_namespace_as_copy(&tool, &client, &expected).await;
    restore_vault_as_copy(&tool, &client, &expected).await;

    let restore = format!("snapshot restore {SNAPSHOT} --in-place --confirm");
    let id = cluster_id(&tool, &restore);
    let wrong = held(&client, vault, None).await;
    let planned = tool.json(&format!("{restore} {id} --dry-run"));
    assert_eq!(planned["vaults"][1]["changes"], 43, "{planned}");
    assert_eq!(held(&client, vault, None).await, wrong);
    let restore = format!("{restore} {id}");
    restore_one_vault_in_place(&tool, &client, vault, &expected, &restore).await;
    let rest = tool.json(&restore);
    assert_eq!(
        (&rest["vaults"][0]["changes"], &rest["vaults"][1]["changes"]),
        (&1.into(), &0.into())
    );
    assert_eq!(unversioned(&held(&client, vault, None).await), unversioned(&expected));
    tool.json("--trust-on-first-use audit -n acme -v 1");
    client.delete_vault(vault).await.unwrap();
    tool.rejects(&restore, 1, &["--vault 1 --as NAME"]);
    cluster.servers[0].kill();
    nightly_job_fails_without_cluster(&tool);
    // The node starts despite the extra files in its data directory.
    cluster.resume(0).await;
}
