//! Pure parsers for setting values. Each error describes the expected value.

use std::net::SocketAddr;
use std::path::PathBuf;

use ledger_client::files::reject_url;
use ledger_proof::Threshold;
use ledger_types::check_name;

/// Parses an integer in `min..=max`.
pub(super) fn number<T: TryFrom<u64>>(text: &str, min: u64, max: u64) -> Result<T, String> {
    let number = text.parse().ok().filter(|number| (min..=max).contains(number));
    number
        .and_then(|number| T::try_from(number).ok())
        .ok_or_else(|| format!("expected a whole number from {min} to {max}"))
}

/// Parses `text`, or returns `default` if it is empty.
pub(super) fn or_default<T>(
    text: &str,
    default: T,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, String> {
    if text.is_empty() { Ok(default) } else { parse(text) }
}

/// Parses `text`, or returns `None` if it is empty.
pub(super) fn optional<T>(
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    or_default(text, None, |text| parse(text).map(Some))
}

/// Parses `text`, or returns `None` if it is `word`, such as `off`. Every error mentions the word.
pub(super) fn or_word<T>(
    text: &str,
    word: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    if text == word {
        return Ok(None);
    }
    parse(text).map(Some).map_err(|expected| format!("{expected}, or `{word}`"))
}

/// Like [`or_word`], but returns zero instead of `None` for `word`. `parse` must reject zero.
pub(super) fn word_as_zero<T: Default>(
    text: &str,
    word: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, String> {
    or_word(text, word, parse).map(Option::unwrap_or_default)
}

/// Parses a thread count. The default is at least 1.
pub(super) fn threads(text: &str, default: usize) -> Result<usize, String> {
    or_default(text, default.max(1), |text| number(text, 1, 1024))
}

/// Validates a name against the rules of the cluster metadata. `flag` is used in the error.
pub(super) fn checked_name(flag: &'static str, text: &str) -> Result<String, String> {
    check_name(flag, text).map_err(|error| error.to_string())?;
    Ok(text.to_owned())
}

/// Parses the cosignature threshold of a new cluster. Fails if some voter set could not meet it: all initial members
/// vote in the metadata shard, but a data shard has only `replicas` voters.
pub(super) fn signature_threshold(
    text: &str,
    members: usize,
    replicas: u32,
) -> Result<Threshold, String> {
    let (members, replicas) = (members as u64, u64::from(replicas));
    let fixed = |count| Threshold::Fixed(u16::try_from(count).expect("at most 7"));
    match text {
        "majority" => Ok(Threshold::Majority),
        "all" if replicas < members => Err(format!(
            "`all` needs equal voter counts, but a data shard has {replicas} replicas and the metadata shard has \
             {members}"
        )),
        "all" => Ok(fixed(members)),
        _ => number(text, 1, members.min(replicas)).map(fixed).map_err(|reason| {
            format!("expected majority or all, or {}", &reason["expected ".len()..])
        }),
    }
}

pub(super) fn flag(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "expected true or false".to_owned())
}

pub(super) fn log_format(text: &str) -> Result<Option<bool>, String> {
    match text {
        "" => Ok(None),
        "json" => Ok(Some(true)),
        "text" => Ok(Some(false)),
        _ => Err("expected json or text".to_owned()),
    }
}

pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    reject_url(&path).map_err(|error| error.to_string())?;
    if text.is_empty() { Err("expected a path".to_owned()) } else { Ok(path) }
}

pub(super) fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| "expected an IP address and a port, such as 0.0.0.0:50051".to_owned())
}

/// The configured name, else the ordinal at the end of the host name (`ledger-2` is `2`), else `0`.
pub(super) fn node_name(text: &str, host_name: &str) -> Result<String, String> {
    let ordinal = host_name.rsplit_once('-').map(|(_, last)| last);
    let ordinal =
        ordinal.filter(|last| !last.is_empty() && last.bytes().all(|b| b.is_ascii_digit()));
    let name = if text.is_empty() { ordinal.unwrap_or("0") } else { text };
    checked_name("node-id", name)
}
