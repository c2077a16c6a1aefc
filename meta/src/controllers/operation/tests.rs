//! Tests of replay, timers and concurrent branches.

use ledger_types::{NodeId, ShardId, VaultRef};

use super::*;
use crate::controllers::test_node::TestNode;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn lookup(cx: &mut Context<'_>, number: u64) -> Poll<Result<(), String>> {
    cx.execute(Request::LookupVault(VaultRef::new(1, number)))
}

fn respond<T>(operation: &mut Operation<T>, id: u64, is_ok: bool) {
    let result = if is_ok { Ok(()) } else { Err(format!("request {id} failed")) };
    operation.complete(RequestId(id), Response::Done(result));
}

#[test]
fn replay_repeats_no_read_and_no_action() {
    let node = TestNode::new();
    let mut operation = Operation::new(|cx| {
        let before = cx.read(|node| node.directory().revision());
        cx.send(LocalCommand::Wake(ShardId(1)));
        let found = lookup(cx, 1)?;
        Ok((before, found, cx.read(|node| node.directory().revision())))
    });
    let request = Action::Request(RequestId(0), Request::LookupVault(VaultRef::new(1, 1)));
    let wake = Action::Command(LocalCommand::Wake(ShardId(1)));
    assert_eq!(operation.step(&node, ms(0)), (vec![wake, request], None));
    node.set("other".to_owned(), Vec::new());
    assert_eq!(operation.step(&node, ms(1)), (Vec::new(), None));
    respond(&mut operation, 0, true);
    assert_eq!(operation.step(&node, ms(2)), (Vec::new(), Some((0, Ok(()), 1))));
}

#[test]
fn retry_backs_off_and_returns_last_error_after_timeout() {
    let node = TestNode::new();
    let mut operation =
        Operation::new(|cx| cx.retry(Backoff::new(ms(10), ms(20)), ms(40), |cx| lookup(cx, 1)));
    for (id, now, next) in [(0, 0, 10), (1, 10, 30), (2, 30, 50)] {
        assert_eq!(operation.step(&node, ms(now)).0.len(), 1);
        respond(&mut operation, id, false);
        assert_eq!(operation.step(&node, ms(now)), (Vec::new(), None));
        assert_eq!(operation.step(&node, ms(next - 1)), (Vec::new(), None));
        assert_eq!(operation.deadline(), Some(ms(next)));
    }
    operation.step(&node, ms(50));
    respond(&mut operation, 3, false);
    assert_eq!(operation.step(&node, ms(50)).1, Some(Err("request 3 failed".to_owned())));
}

#[test]
fn wait_ends_at_metadata_change_or_timeout() {
    let node = TestNode::new();
    let wait = |revision| {
        Operation::new(move |cx| {
            cx.wait_until(ms(20), |node| node.directory().revision() == revision)
        })
    };
    let (mut satisfied, mut expired) = (wait(1), wait(2));
    assert_eq!((satisfied.step(&node, ms(0)).1, expired.step(&node, ms(0)).1), (None, None));
    assert!(satisfied.watches_metadata() && expired.deadline() == Some(ms(20)));
    node.set("other".to_owned(), Vec::new());
    assert_eq!((satisfied.step(&node, ms(1)).1, expired.step(&node, ms(1)).1), (Some(true), None));
    assert_eq!(expired.step(&node, ms(20)).1, Some(false));
}

#[test]
fn quorum_returns_early_and_rejects_tie() {
    let decide = |responses: &[Option<bool>]| {
        let (node, voters) =
            (TestNode::new(), Vec::from_iter((0..responses.len() as u64).map(NodeId)));
        let mut operation = Operation::new(move |cx| {
            let check = |cx: &mut Context<'_>, voter: &NodeId| Ok(lookup(cx, voter.0)?.is_ok());
            cx.quorum(&voters, check, |passed| 2 * passed.len() > voters.len())
        });
        assert_eq!(operation.step(&node, ms(0)).0.len(), responses.len(), "all at once");
        for (id, response) in (0..).zip(responses) {
            response.iter().for_each(|is_ok| respond(&mut operation, id, *is_ok));
        }
        operation.step(&node, ms(1)).1
    };
    assert_eq!(decide(&[Some(true), None, Some(true)]), Some(true), "one node never responds");
    assert_eq!(decide(&[Some(true), None, Some(false)]), None);
    assert_eq!(decide(&[Some(true), Some(false), Some(false)]), Some(false));
    assert_eq!(decide(&[Some(true), Some(false)]), Some(false));
}

#[test]
fn try_all_keeps_first_error_despite_late_responses() {
    let node = TestNode::new();
    let mut operation = Operation::new(|cx| {
        let result = cx.try_all(&[1, 2], |cx, number| lookup(cx, *number))?;
        cx.sleep(ms(5))?;
        Ok(result)
    });
    operation.step(&node, ms(0));
    respond(&mut operation, 1, false);
    assert_eq!((operation.step(&node, ms(0)).1, operation.deadline()), (None, Some(ms(5))));
    respond(&mut operation, 0, false);
    assert_eq!(operation.step(&node, ms(5)).1, Some(Err("request 1 failed".to_owned())));
}
