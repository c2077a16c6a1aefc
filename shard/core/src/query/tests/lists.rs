//! Compares lists at every height with a model while keys are created, deleted and recreated, and checks the cost of a
//! page.

use std::ops::Range;

use proptest::prelude::*;

use super::*;

/// Resource names that are prefixes of each other, within one type and across adjacent types.
const RESOURCES: [&str; 8] =
    ["do:a", "doc:a", "doc:a b", "doc:a.1", "doc:a:b", "doc:ab", "doc:b", "docs:a"];
const RELATIONS: [&str; 2] = ["editor", "viewer"];
/// Large enough to exceed both the initial chunk size and the threshold at which a list seeks.
const NUMBERS: u8 = 40;

/// One transaction's change to several keys.
#[derive(Clone, Debug)]
enum Change {
    Set(Range<u8>),
    Delete(Range<u8>),
    Relate(usize, usize, Range<u8>),
    Unrelate(usize, usize, Range<u8>),
}

fn numbers() -> impl Strategy<Value = Range<u8>> {
    prop_oneof![
        3 => (0..NUMBERS).prop_map(|number| number..number + 1),
        1 => (0..NUMBERS, 1..NUMBERS).prop_map(|(from, count)| from..NUMBERS.min(from + count)),
        1 => Just(0..NUMBERS),
    ]
}

fn change() -> impl Strategy<Value = Change> {
    let grant = || (0..RESOURCES.len(), 0..RELATIONS.len(), numbers());
    prop_oneof![
        2 => numbers().prop_map(Change::Set),
        1 => numbers().prop_map(Change::Delete),
        3 => grant().prop_map(|(resource, relation, to)| Change::Relate(resource, relation, to)),
        2 => grant().prop_map(|(resource, relation, to)| Change::Unrelate(resource, relation, to)),
    ]
}

/// The vault's content as a plain map.
#[derive(Clone, Default)]
struct Model {
    entities: BTreeMap<String, Vec<u8>>,
    relationships: BTreeMap<StateKey, Relationship>,
}

impl Model {
    /// Applies a change and returns the operations for it.
    fn take(&mut self, change: &Change, height: u64) -> Vec<Operation> {
        let numbers = match change {
            Change::Set(numbers) | Change::Delete(numbers) => numbers.clone(),
            Change::Relate(_, _, to) | Change::Unrelate(_, _, to) => to.clone(),
        };
        numbers.map(|number| self.take_one(change, number, height)).collect()
    }

    fn take_one(&mut self, change: &Change, number: u8, height: u64) -> Operation {
        let (key, subject) = (format!("key/{number:02}"), format!("user:{number:02}"));
        match *change {
            Change::Set(_) => {
                let value = format!("{height}");
                self.entities.insert(key.clone(), value.clone().into_bytes());
                set(&key, &value)
            }
            Change::Delete(_) => {
                self.entities.remove(&key);
                delete(&key)
            }
            Change::Relate(resource, relation, _) => {
                let (resource, relation) = (RESOURCES[resource], RELATIONS[relation]);
                let operation = relate(resource, relation, &subject);
                let key = StateKey::by_resource(resource, relation, &subject);
                self.relationships.entry(key).or_insert_with(|| Relationship {
                    resource: resource.to_owned(),
                    relation: relation.to_owned(),
                    subject,
                    created_height: height,
                });
                operation
            }
            Change::Unrelate(resource, relation, _) => {
                let (resource, relation) = (RESOURCES[resource], RELATIONS[relation]);
                let key = StateKey::by_resource(resource, relation, &subject);
                self.relationships.remove(&key);
                unrelate(resource, relation, &subject)
            }
        }
    }

    fn resources(&self, resource_type: &str) -> Vec<String> {
        let related: Vec<Relationship> = self.relationships.values().cloned().collect();
        resources_of(&related, resource_type)
    }
}

fn compare(machine: &Machine, model: &Model, at: Option<u64>, limits: PageLimits<'static>) {
    let view = &machine.rows;
    for prefix in ["key/", "key/1"] {
        let query = entity_query(prefix, at, 0);
        let listed = whole(limits, |limits| entities(view, query, limits).unwrap());
        let listed = listed.into_iter().map(|entity| (entity.key, entity.value));
        let wanted = model.entities.clone().into_iter().filter(|(key, _)| key.starts_with(prefix));
        assert!(listed.eq(wanted), "{query:?} in {limits:?}");
    }
    for number in 0..NUMBERS {
        let key = format!("key/{number:02}");
        let (height, found) = entity(view, vault(), &key, at, 0).unwrap();
        assert!(at.is_none_or(|at| at == height));
        assert_eq!(found.map(|entity| entity.value).as_ref(), model.entities.get(&key));
    }
    for resource_type in ["doc", "docs", "do", "d"] {
        let query = resource_query(resource_type, at);
        let listed = whole(limits, |limits| resources(view, query, limits).unwrap());
        assert_eq!(listed, model.resources(resource_type), "at {at:?} in {limits:?}");
    }
    for (resource, relation, subject) in [
        (None, None, None),
        (None, Some("viewer"), None),
        (Some("doc:a"), None, None),
        (Some("doc:a"), Some("editor"), None),
        (Some("doc:a"), None, Some("user:07")),
        (Some("doc:a"), Some("viewer"), Some("user:07")),
        (None, None, Some("user:07")),
        (None, Some("viewer"), Some("user:07")),
    ] {
        let query = relationship_query(resource, relation, subject, at);
        let mut listed = whole(limits, |limits| relationships(view, query, limits).unwrap());
        listed.sort();
        let is = |wanted: Option<&str>, part: &str| wanted.is_none_or(|wanted| wanted == part);
        let wanted = model.relationships.values().filter(|one| {
            is(resource, &one.resource) && is(relation, &one.relation) && is(subject, &one.subject)
        });
        let mut wanted: Vec<_> = wanted.cloned().collect();
        wanted.sort();
        assert_eq!(listed, wanted, "{query:?} in {limits:?}");
    }
}

/// Applies the blocks and compares every height with the model, in pages with each of these limits.
fn check(blocks: &[Vec<Change>], all_limits: &[PageLimits<'static>]) {
    let mut machine = Machine::new();
    let (mut model, mut states) = (Model::default(), vec![Model::default()]);
    for (height, changes) in (1..).zip(blocks) {
        let operations: Vec<Operation> =
            changes.iter().flat_map(|change| model.take(change, height)).collect();
        machine.commit(&operations);
        states.push(model.clone());
    }
    for &limits in all_limits {
        for (height, state) in (0..).zip(&states) {
            compare(&machine, state, Some(height), limits);
        }
        compare(&machine, &model, None, limits);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn lists_match_model_at_every_height(
        blocks in prop::collection::vec(prop::collection::vec(change(), 1..4), 1..14),
        items_max in 1..6usize,
        rows_max in 1..60usize,
    ) {
        let all_limits = [
            ALL,
            PageLimits { items_max, ..ALL },
            PageLimits { rows_max, ..ALL },
            PageLimits { items_max, rows_max: 1, ..ALL },
        ];
        check(&blocks, &all_limits);
    }
}

#[test]
fn lists_match_model_over_long_history() {
    // Each key gets enough versions that the list has to seek past its history rows.
    let changes = |height: usize| {
        (0..5).flat_map(move |step| {
            let one = |number: usize| number as u8..number as u8 + 1;
            let number = (height * 7 + step * 11) % 23;
            let entity = match (height + step) % 4 {
                0 => Change::Delete(one(number)),
                _ => Change::Set(one(number)),
            };
            let (resource, relation, subject) =
                (number % RESOURCES.len(), step % 2, one((height + step) % 4));
            let relationship = match (height * step) % 3 {
                1 => Change::Unrelate(resource, relation, subject),
                _ => Change::Relate(resource, relation, subject),
            };
            [entity, relationship]
        })
    };
    let blocks: Vec<Vec<Change>> = (1..=60).map(|height| changes(height).collect()).collect();
    check(&blocks, &[1, 3, 10_000].map(|items_max| PageLimits { items_max, ..ALL }));
}

#[test]
fn historical_page_reads_bounded_rows_despite_later_writes() {
    const LATER: usize = 9_000;
    let mut machine = Machine::new();
    let names = ["doc:a", "doc:z"];
    machine.commit(&names.map(|name| relate(name, "viewer", "user:1")));
    // Add later relationships that the historical list must skip.
    let later: Vec<Operation> = (0..LATER)
        .map(|number| relate(["doc:a", "doc:b"][number % 2], "viewer", &format!("late:{number}")))
        .collect();
    machine.commit(&later);
    let limits = PageLimits { rows_max: 1_000, ..ALL };
    let view = CountedRows { rows: &machine.rows, read: AtomicUsize::new(0) };
    let bounded = || {
        let read = view.read.swap(0, Ordering::Relaxed);
        // Rows that are read together may exceed the limit.
        assert!(read < 5_000, "{read} rows for one page");
    };
    let listed = whole(limits, |limits| {
        let page = resources(&view, resource_query("doc", Some(1)), limits).unwrap();
        bounded();
        page
    });
    assert_eq!(listed, names);
    for at in [Some(1), None] {
        let query = relationship_query(None, Some("editor"), None, at);
        let listed = whole(limits, |limits| {
            let page = relationships(&view, query, limits).unwrap();
            bounded();
            page
        });
        assert!(listed.is_empty());
    }
}

#[test]
fn tip_entity_page_ignores_row_limit_when_skipping_expired() {
    let mut machine = Machine::new();
    let until = START_S + 10;
    let mut operations: Vec<Operation> =
        (0..500).map(|number| set_until(&format!("a/{number:03}"), "1", until)).collect();
    operations.push(set("z", "1"));
    machine.commit(&operations);
    let limits = PageLimits { items_max: 5, rows_max: 7, ..ALL };
    let page = entities(&machine.rows, entity_query("", None, until), limits).unwrap();
    let keys: Vec<_> = page.items.iter().map(|entity| entity.key.as_str()).collect();
    assert_eq!((keys, page.next), (vec!["z"], None), "clients that read one page have it all");
}
