//! The action file format: one line of JSON for the run's options, then one per action. Callers do the file I/O.

use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::actions::{Act, Action};
use crate::run::with_end;
use crate::sabotage::Sabotage;
use crate::world::Options;

/// Version of the action file format.
const VERSION: u32 = 1;
/// Maximum number of actions in a file.
const ACTIONS_MAX: usize = 1_000_000;

/// An error while parsing an action file. Lines are counted from 1.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ReplayError {
    #[error("the file is empty")]
    Empty,
    #[error("line {line}: {source}")]
    Line { line: usize, source: serde_json::Error },
    #[error("unsupported format version {0}, expected {VERSION}")]
    Version(u32),
    #[error("unknown sabotage \"{0}\"")]
    Sabotage(String),
    #[error("line {line}: timestamp is earlier than that of the previous action")]
    Order { line: usize },
    #[error("line {line}: only the last action may be \"heal\"")]
    Heal { line: usize },
    #[error("the file has more than {ACTIONS_MAX} actions")]
    TooLong,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    version: u32,
    seed: u64,
    events: u64,
    #[serde(default)]
    sabotage: Option<String>,
    #[serde(default)]
    is_blind: bool,
    #[serde(default)]
    moves_vaults: bool,
    #[serde(default)]
    may_quiesce: bool,
}

/// Encodes a run's options and actions.
pub fn write(options: &Options, actions: &[Action]) -> String {
    let header = Header {
        version: VERSION,
        seed: options.seed,
        events: options.events,
        sabotage: options.sabotage.map(Sabotage::name),
        is_blind: options.is_blind,
        moves_vaults: options.moves_vaults,
        may_quiesce: options.may_quiesce,
    };
    let line = |value: Result<String, serde_json::Error>| value.expect("plain data") + "\n";
    let mut text = line(serde_json::to_string(&header));
    text.extend(actions.iter().map(|action| line(serde_json::to_string(action))));
    text
}

/// Reads what [`write()`] wrote.
pub fn read(text: &str) -> Result<(Options, Vec<Action>), ReplayError> {
    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    let (line, first) = lines.next().ok_or(ReplayError::Empty)?;
    let header: Header =
        serde_json::from_str(first).map_err(|source| ReplayError::Line { line, source })?;
    if header.version != VERSION {
        return Err(ReplayError::Version(header.version));
    }
    let named =
        |name: String| Sabotage::from_str(&name, false).map_err(|_| ReplayError::Sabotage(name));
    let sabotage = header.sabotage.map(named).transpose()?;
    let mut actions: Vec<Action> = Vec::new();
    for (line, text) in lines {
        let action: Action =
            serde_json::from_str(text).map_err(|source| ReplayError::Line { line, source })?;
        if let Some(last) = actions.last() {
            if last.act == Act::Heal {
                return Err(ReplayError::Heal { line: line - 1 });
            }
            if action.at_us < last.at_us {
                return Err(ReplayError::Order { line });
            }
        }
        if actions.len() == ACTIONS_MAX {
            return Err(ReplayError::TooLong);
        }
        actions.push(action);
    }
    let Header { seed, events, is_blind, moves_vaults, may_quiesce, .. } = header;
    let options =
        Options { seed, events, sabotage, is_blind, keeps_trace: false, moves_vaults, may_quiesce };
    Ok((options, with_end(actions, 0)))
}
