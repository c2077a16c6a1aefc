//! The identity under which a client writes: its name, and the secret that prevents others from using it.
//!
//! The secret is sent only to nodes, as request metadata. Blocks contain only its hash, which cannot be used to
//! impersonate the client.

use std::fmt;
use std::path::Path;

use ledger_proto::convert::ids::{CLIENT_SECRET, GUARD_LEN, guarded_client};
use ledger_types::limits::{CLIENT_ID_BYTES_MAX, RESPONSE_BYTES_MAX};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::config::{ClientConfig, ClientGuard};
use crate::error::ClientError;
use crate::state_files::secret_text;

/// Request metadata key: the maximum response size that the client accepts, in bytes.
const RESPONSE_BYTES: &str = "x-ledger-answer-bytes-max";
/// The file with a client's own secret in its state directory.
const SECRET_FILE: &str = "client.secret";
/// Minimum length of a configured secret.
const SECRET_LEN_MIN: usize = 16;
/// Maximum length of a secret.
const SECRET_LEN_MAX: usize = 256;

/// A client's identity as sent to nodes.
#[derive(Clone)]
pub(crate) struct Identity {
    id: String,
    secret: Option<AsciiMetadataValue>,
    /// True if the secret outlives this process.
    is_lasting: bool,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.id)
    }
}

impl Identity {
    /// Builds the identity from the settings. Fails if the secret is invalid, the ID is too long to append the hash, or
    /// the state directory is unusable.
    pub(crate) fn new(config: &ClientConfig) -> Result<Identity, ClientError> {
        let name = &config.client_id;
        let (secret, is_lasting) = match (&config.client_guard, config.state_dir.as_deref()) {
            (ClientGuard::Open, _) => {
                return Ok(Identity { id: name.clone(), secret: None, is_lasting: true });
            }
            (ClientGuard::Secret(secret), _) => (secret.clone(), true),
            (ClientGuard::Own, Some(directory)) => (load_or_create_secret(directory)?, true),
            (ClientGuard::Own, None) => (generate_secret(), false),
        };
        if name.len() + GUARD_LEN > CLIENT_ID_BYTES_MAX {
            let most = CLIENT_ID_BYTES_MAX - GUARD_LEN;
            let what =
                format!("client_id must be at most {most} bytes long when a client secret is used");
            return Err(ClientError::Config(what));
        }
        let id = guarded_client(name, secret.as_bytes());
        let secret = AsciiMetadataValue::try_from(&secret).ok().filter(|_| is_secret(&secret));
        let malformed = "client secret must be 16 to 256 printable characters without spaces";
        let secret = secret.ok_or_else(|| ClientError::Config(malformed.to_owned()))?;
        Ok(Identity { id, secret: Some(secret), is_lasting })
    }

    /// The ID under which the cluster deduplicates the client's writes.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Binds `name` to this client's secret. Returns it unchanged if the secret does not outlive this process.
    pub(crate) fn guarded(&self, name: &str) -> String {
        match &self.secret {
            Some(secret) if self.is_lasting && name.len() + GUARD_LEN <= CLIENT_ID_BYTES_MAX => {
                guarded_client(name, secret.as_encoded_bytes())
            }
            _ => name.to_owned(),
        }
    }

    /// Adds the client's secret and maximum response size to the request metadata.
    pub(crate) fn introduce(&self, metadata: &mut MetadataMap) {
        metadata.insert(RESPONSE_BYTES, AsciiMetadataValue::from(RESPONSE_BYTES_MAX));
        if let Some(secret) = &self.secret {
            metadata.insert(CLIENT_SECRET, secret.clone());
        }
    }
}

fn is_secret(text: &str) -> bool {
    (SECRET_LEN_MIN..=SECRET_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn generate_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Loads the client secret from the state directory, and creates it if it is missing.
fn load_or_create_secret(directory: &Path) -> Result<String, ClientError> {
    let path = directory.join(SECRET_FILE);
    let text = secret_text(&path, generate_secret)?;
    match is_secret(&text) {
        true => Ok(text),
        false => Err(ClientError::StateCorrupt { path, what: "invalid client secret".to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use ledger_proto::convert::ids::may_use_client;

    use super::*;

    fn config(guard: ClientGuard) -> ClientConfig {
        let config = ClientConfig::new(vec!["localhost:1".to_owned()]);
        ClientConfig { client_id: "engine".to_owned(), client_guard: guard, ..config }
    }

    fn sent_secret(identity: &Identity) -> Option<Vec<u8>> {
        let mut metadata = MetadataMap::new();
        identity.introduce(&mut metadata);
        metadata.get(CLIENT_SECRET).map(|secret| secret.as_encoded_bytes().to_vec())
    }

    #[test]
    fn client_id_is_usable_only_with_its_secret() {
        let (one, other) = (config(ClientGuard::Own), config(ClientGuard::Own));
        let (one, other) = (Identity::new(&one).unwrap(), Identity::new(&other).unwrap());
        assert!(one.id().starts_with("engine#sha256:") && one.id() != other.id());
        assert!(may_use_client(one.id(), sent_secret(&one).as_deref()));
        assert!(!may_use_client(one.id(), sent_secret(&other).as_deref()));
        assert_eq!(one.guarded("import"), "import", "no later process could resume it");
        let open = Identity::new(&config(ClientGuard::Open)).unwrap();
        assert_eq!((open.id(), sent_secret(&open)), ("engine", None));
    }

    #[test]
    fn secret_is_persisted_with_owner_only_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(ClientGuard::Own);
        config.state_dir = Some(directory.path().join("state"));
        let first = Identity::new(&config).unwrap();
        let again = Identity::new(&config).unwrap();
        assert_eq!((first.id(), sent_secret(&first)), (again.id(), sent_secret(&again)));
        assert!(may_use_client(&first.guarded("import"), sent_secret(&again).as_deref()));
        assert_ne!(first.guarded("import"), "import");
        let path = config.state_dir.as_ref().unwrap().join(SECRET_FILE);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(&path, "short").unwrap();
        assert!(matches!(Identity::new(&config), Err(ClientError::StateCorrupt { .. })));
    }

    #[test]
    fn secret_is_validated_and_redacted() {
        let given = |text: &str| Identity::new(&config(ClientGuard::Secret(text.to_owned())));
        let identity = given("0123456789abcdef").unwrap();
        assert!(!format!("{identity:?} {:?}", ClientGuard::Secret("0123".into())).contains("0123"));
        for bad in ["short", "with spaces in between", "not\nprintable..........", &"x".repeat(257)]
        {
            assert!(matches!(given(bad), Err(ClientError::Config(_))), "{bad:?}");
        }
        let mut long = config(ClientGuard::Own);
        long.client_id = "c".repeat(CLIENT_ID_BYTES_MAX - GUARD_LEN);
        assert_eq!(Identity::new(&long).unwrap().id().len(), CLIENT_ID_BYTES_MAX);
        long.client_id.push('c');
        assert!(matches!(Identity::new(&long), Err(ClientError::Config(_))));
    }
}
