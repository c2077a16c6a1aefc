//! Parses the node's settings from the operators' page, for use by other checks. A unit test of the node
//! (`src/config/tests.rs`) keeps that page in sync with the source, so no second list is needed.

use crate::Error;

/// Path of the document that contains the settings table.
pub const PAGE: &str = "docs/operations/deployment.md";

/// One setting of the node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Setting {
    /// Name of the setting's environment variable.
    pub env: String,
    /// Command line flag, without dashes.
    pub flag: String,
    /// Default as written; empty if it is derived.
    pub default: String,
}

/// Parses the page's table, with columns for variable, flag, default and meaning. Names and literal defaults are in
/// backticks; derived defaults are prose. Fails if there is no such table.
pub fn from_page(text: &str) -> Result<Vec<Setting>, Error> {
    let table = text.split("<!-- settings:").nth(1).unwrap_or_default();
    let settings: Vec<Setting> = table.lines().filter_map(setting).collect();
    if settings.is_empty() {
        return Err(Error::Settings(format!("{PAGE} has no table of settings")));
    }
    Ok(settings)
}

fn setting(row: &str) -> Option<Setting> {
    let mut cells = row.split('|').map(|cell| code_span(cell.trim()));
    let env = cells.nth(1)??;
    let flag = cells.next()??.trim_start_matches('-');
    let default = cells.next()?.unwrap_or_default();
    Some(Setting { env: env.to_owned(), flag: flag.to_owned(), default: default.to_owned() })
}

/// The content of a cell that is a single code span.
fn code_span(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`').filter(|text| !text.contains('`'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_table_has_literal_and_derived_defaults() {
        let text = "| `NO` | `--no` | `1` | Before |\n<!-- settings:begin -->\n\
            | variable | flag | default | meaning |\n| --- | --- | --- | --- |\n\
            | `LEDGER_SHARDS` | `--shards` | `8` | How many |\n\
            | `LEDGER_PEERS` | `--peers` | asked of DNS | Who |\n\
            <!-- settings:end -->\n| `NO` | `--no` | `1` | After |\n";
        let setting = |[env, flag, default]: [&str; 3]| Setting {
            env: env.into(),
            flag: flag.into(),
            default: default.into(),
        };
        let expected = [["LEDGER_SHARDS", "shards", "8"], ["LEDGER_PEERS", "peers", ""]];
        assert_eq!(from_page(text).unwrap(), expected.map(setting));
    }

    #[test]
    fn settings_page_without_table_is_an_error() {
        assert!(from_page("# Page").is_err());
        assert!(from_page("<!-- settings:begin -->\n<!-- settings:end -->").is_err());
    }
}
