//! Node configuration. One table defines the flags, environment variables, file keys, defaults and documentation.
//!
//! Precedence, from highest to lowest: flags, environment, TOML file, defaults. An unknown flag or file key is an
//! error, as is the former name of a renamed variable. Any other unknown environment variable causes a warning.
//! Settings are read once, at startup.

mod address;
mod error;
mod machine;
mod memory;
mod names;
mod parse;
mod settings;
mod units;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::Path;

use ledger_client::files::reject_url;

pub use address::full_name;
pub use error::ConfigError;
pub use machine::Machine;
pub use memory::available_bytes;
use names::{LEGACY_PREFIX, is_foreign, legacy_setting, suggested_name, unknown};
pub use settings::{Config, DefaultValue, SETTINGS, Setting};

/// The configuration source of a setting's value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    /// The default from the settings table.
    Default,
    /// The TOML configuration file.
    File,
    /// An environment variable.
    Environment,
    /// A command-line flag.
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Origin::Default => "default",
            Origin::File => "file",
            Origin::Environment => "environment",
            Origin::Flag => "flag",
        })
    }
}

/// Raw settings, each with its origin.
#[derive(Clone, Debug, Default)]
pub struct RawConfig {
    values: BTreeMap<&'static str, (String, Origin)>,
    warnings: Vec<String>,
}

impl RawConfig {
    /// Merges all layers. `flags` are (flag, value) pairs; `environment` is the whole environment.
    pub fn gather(
        flags: &[(String, String)],
        environment: impl Iterator<Item = (OsString, OsString)>,
        file: Option<&Path>,
    ) -> Result<RawConfig, ConfigError> {
        let mut raw = RawConfig::default();
        for setting in SETTINGS {
            raw.values.insert(setting.flag, (setting.default.value().to_owned(), Origin::Default));
        }
        if let Some(path) = file {
            raw.read_file(path)?;
        }
        // Our names are valid UTF-8; foreign variables may contain anything.
        let named = environment.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        // Current names come last, so that they override deprecated ones.
        let (earlier, present): (Vec<_>, Vec<_>) =
            named.partition(|(name, _)| name.starts_with(LEGACY_PREFIX));
        for (name, value) in earlier.into_iter().chain(present) {
            raw.take_variable(&name, value)?;
        }
        for (flag, value) in flags {
            match SETTINGS.iter().find(|setting| setting.flag == flag) {
                Some(setting) => raw.set(setting.flag, value.clone(), Origin::Flag),
                None => return Err(unknown(flag.clone(), Origin::Flag, |setting| setting.flag)),
            }
        }
        Ok(raw)
    }

    /// The value of a setting and where it came from.
    pub fn get(&self, flag: &str) -> (&str, Origin) {
        let (value, origin) =
            self.values.get(flag).expect("every setting of the table has a value");
        (value, *origin)
    }

    /// Returns the environment variable, raw value and origin of every setting.
    pub fn written(&self) -> impl Iterator<Item = (&'static str, &str, Origin)> {
        SETTINGS.iter().filter_map(|setting| {
            let (value, origin) = self.values.get(setting.flag)?;
            Some((setting.env, value.as_str(), *origin))
        })
    }

    /// Returns warnings about environment variables that look like settings but are unknown, or that have a deprecated
    /// name. They do not prevent startup.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn take_variable(&mut self, name: &str, value: OsString) -> Result<(), ConfigError> {
        let present = legacy_setting(name);
        if let Some(present) = present {
            let warning = format!("{name} is deprecated; rename it to {present}");
            self.warnings.push(warning);
        }
        let known = present.unwrap_or(name);
        let Some(setting) = SETTINGS.iter().find(|setting| setting.env == known) else {
            // Not an error, because Kubernetes creates such variables for every service whose name starts with
            // `ledger`.
            if !is_foreign(name, &value.to_string_lossy()) {
                let hint = suggested_name(name).map(|name| format!("; did you mean {name}?"));
                let hint = hint.unwrap_or_default();
                self.warnings.push(format!("ignoring unknown setting {name}{hint}"));
            }
            return Ok(());
        };
        let value = value.into_string().map_err(|value| ConfigError::BadValue {
            flag: setting.flag,
            value: value.to_string_lossy().into_owned(),
            origin: Origin::Environment,
            reason: "expected UTF-8".to_owned(),
        })?;
        self.set(setting.flag, value, Origin::Environment);
        Ok(())
    }

    fn set(&mut self, flag: &'static str, value: String, origin: Origin) {
        self.values.insert(flag, (value, origin));
    }

    fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let malformed = |reason: String| ConfigError::Malformed { path: path.to_owned(), reason };
        let text = match path == Path::new("-") {
            true => std::io::read_to_string(std::io::stdin()),
            false => reject_url(path).and_then(|()| std::fs::read_to_string(path)),
        };
        let text =
            text.map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
        let table: toml::Table = text.parse().map_err(|error| malformed(format!("{error}")))?;
        for (key, value) in table {
            let known = SETTINGS.iter().find(|setting| setting.flag.replace('-', "_") == key);
            let Some(setting) = known else {
                return Err(unknown(key, Origin::File, |setting| setting.flag));
            };
            let value = match value {
                toml::Value::String(text) => text,
                toml::Value::Integer(number) => number.to_string(),
                toml::Value::Boolean(flag) => flag.to_string(),
                _ => {
                    return Err(malformed(format!(
                        "`{key}` must be a string, an integer or a boolean"
                    )));
                }
            };
            self.set(setting.flag, value, Origin::File);
        }
        Ok(())
    }

    fn parse<T>(
        &self,
        flag: &'static str,
        machine: Machine<'_>,
        read: impl FnOnce(&str, Machine<'_>) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let (value, origin) = self.get(flag);
        let value = value.trim();
        read(value, machine).map_err(|reason| ConfigError::BadValue {
            flag,
            value: value.to_owned(),
            origin,
            reason,
        })
    }
}

impl Config {
    /// Returns the value in effect, in the notation that the setting accepts: as written, or derived from the machine.
    /// It is empty if the setting is unset or is determined only while the node runs.
    pub fn effective_value(&self, setting: &Setting) -> String {
        match (self.written.get(setting.flag).0, setting.default) {
            ("", DefaultValue::Derived(_, show)) => show(self),
            (value, _) => value.to_owned(),
        }
    }

    /// Returns the share of `all` connections, watches or streams that one client address may use.
    pub fn client_max(&self, all: usize) -> usize {
        (all * self.client_share_percent / 100).max(1)
    }
}

#[cfg(test)]
mod tests;
