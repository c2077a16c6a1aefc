//! Enforces the layering of `src/`: a module may import only from lower layers. Checks paths that start with `crate::`,
//! excluding tests.

use std::collections::BTreeSet;

use crate::cycles::{self, Module};
use crate::{Finding, TextFile};

/// The node's layers from lowest to highest. Each may use only itself and those before it.
pub const LAYERS: &[&str] = &[
    "test_hooks",
    "config",
    "error",
    "lifecycle",
    "limits",
    "shards",
    "vault_snapshots",
    "membership",
    "transport",
    "cluster",
    "control",
    "signing",
    "background",
    "metrics",
    "listener",
    "context",
    "routing",
    "api",
    "http",
    "node",
];

/// Checks the imports of one file of the node.
pub fn check(file: &TextFile) -> Vec<Finding> {
    let Some(layer) = layer_of(&file.path) else { return Vec::new() };
    let Module { imports, paths, .. } = cycles::read(file);
    let used = imports.iter().chain(&paths).filter_map(|path| match &path[..] {
        [root, part, ..] if root == "crate" => Some(part.as_str()),
        _ => None,
    });
    let used: BTreeSet<&str> = used.collect();
    let above = LAYERS[layer + 1..].iter().filter(|part| used.contains(**part));
    let message = |part| format!("layer {} may not use the higher layer {part}", LAYERS[layer]);
    above.map(|part| Finding::new(&file.path, message(part))).collect()
}

/// The layer of a file; `None` if it is outside the node's crate or is test-only.
fn layer_of(path: &str) -> Option<usize> {
    let path = path.strip_prefix("src/")?;
    if path.contains("/tests") || path.contains("/test_") {
        return None;
    }
    let part = path.split('/').next()?.trim_end_matches(".rs");
    LAYERS.iter().position(|known| *known == part)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(path: &str, text: &str) -> String {
        let findings = check(&TextFile { path: path.into(), text: text.into() });
        findings.iter().map(|finding| finding.message.clone() + "\n").collect()
    }

    #[test]
    fn import_from_lower_layer_passes() {
        let text = "use crate::config::Config;\nuse crate::cluster::{self, x};\nuse crate::Any;";
        assert_eq!(messages("src/api/server.rs", text), "");
        assert_eq!(messages("src/error.rs", "use crate::error::details;"), "");
        assert_eq!(messages("shard/src/error.rs", "use crate::api;"), "", "another crate");
    }

    #[test]
    fn import_from_higher_layer_is_reported() {
        let expected = "layer cluster may not use the higher layer api\n";
        for text in [
            "use crate::api::Api;",
            "fn f() { crate::api::f(); }",
            "use crate::{\n    config::{self, http},\n    api,\n};",
            "use crate::api::a;\nuse crate::api::b;",
        ] {
            assert_eq!(messages("src/cluster/directory.rs", text), expected, "{text}");
        }
    }

    #[test]
    fn imports_in_tests_and_comments_are_ignored() {
        let text = "//! See crate::api.\n#[cfg(test)]\nmod tests {\n    use crate::api::Api;\n}\n";
        assert_eq!(messages("src/cluster/directory.rs", text), "");
        assert_eq!(messages("src/cluster/tests.rs", "use crate::api::Api;"), "");
    }
}
