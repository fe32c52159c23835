//! Definitions that a node imports when it starts: from files, and from directories of them.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use warren_broker::Broker;
use warren_broker::definitions::boot::Files;
use warren_broker::definitions::{Count, Document, Fault, ImportError, Rehearsal};
use warren_management::policy_effect;
use warren_metastore::records::Standby;
use warren_metastore::tree::Tree;

use crate::config::settings::{self, DefinitionsHash};

/// Time between two lines on how far an import is.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Bytes of a file, at most.
const MAX_FILE: u64 = 192 << 20;
/// Files of a directory, at most.
const MAX_FILES: usize = 10_000;

/// Why the definitions cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: std::io::Error },
    #[error("{}: {error}", path.display())]
    InvalidDocument { path: PathBuf, error: Fault },
    #[error("{}: more than {MAX_FILES} files", directory.display())]
    TooManyFiles { directory: PathBuf },
}

/// Documents that were read and can be imported.
pub struct Definitions(Files);

impl Definitions {
    /// Reads all files; `None` where none are configured. Anything that cannot be read is an error.
    pub fn read(settings: &settings::Definitions) -> Result<Option<Self>, ReadError> {
        if settings.paths.is_empty() {
            return Ok(None);
        }
        let mut hasher = Hasher::new(settings.hash);
        let mut documents = Vec::new();
        for path in settings.paths.iter().map(|path| files(path)).collect::<Result<Vec<_>, _>>()?.into_iter().flatten()
        {
            let text = read(&path).map_err(|error| ReadError::Io { path: path.clone(), error })?;
            hasher.update(text.as_bytes());
            let document = Document::parse(text.as_bytes())
                .map_err(|error| ReadError::InvalidDocument { path: path.clone(), error })?;
            documents.push((path.display().to_string(), document));
        }
        Ok(Some(Definitions(Files::new(documents, hasher.finish()))))
    }

    /// Fails if a boot would begin to skip an object as unusable. Changes only the rehearsal's copy of the metadata. `data` is the node's
    /// directory.
    pub async fn rehearse(&self, rehearsal: &Rehearsal, data: &Path) -> Result<(), ImportError> {
        if is_standby(&rehearsal.tree()) {
            return Ok(());
        }
        self.0.rehearse(rehearsal, data).await
    }

    /// Imports what has changed in the files.
    pub async fn import(self, broker: &Arc<Broker>) -> Result<(), ImportError> {
        if is_standby(&broker.metadata().tree()) {
            tracing::warn!("skipping import: a warm standby gets its definitions from the primary");
            return Ok(());
        }

        let count = Count::default();
        let mut importing = std::pin::pin!(broker.import_at_boot(&self.0, &count));
        loop {
            match tokio::time::timeout(PROGRESS_LOG_INTERVAL, &mut importing).await {
                Ok(imported) => break imported?,
                Err(_) => {
                    let (done, total) = count.get();
                    tracing::info!(done, total, "importing definitions");
                }
            }
        }
        policy_effect::all(broker).iter().for_each(policy_effect::Ineffective::log);
        Ok(())
    }
}

fn is_standby(tree: &Tree) -> bool {
    Standby::active(tree).is_some_and(|standby| standby.all_vhosts)
}

/// A file itself, or the `.json` files of a directory in the order of their names.
fn files(path: &Path) -> Result<Vec<PathBuf>, ReadError> {
    let wrong = |error| ReadError::Io { path: path.to_owned(), error };
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path).map_err(wrong)? {
        let file = entry.map_err(wrong)?.path();
        // Editors and archivers leave hidden copies beside the real files.
        let is_hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if !is_hidden && file.extension().is_some_and(|extension| extension == "json") && file.is_file() {
            found.push(file);
        }
    }
    if found.len() > MAX_FILES {
        return Err(ReadError::TooManyFiles { directory: path.to_owned() });
    }
    found.sort();
    Ok(found)
}

/// A file that is not too large.
pub fn read(path: &Path) -> std::io::Result<String> {
    let mut text = Vec::new();
    std::fs::File::open(path)?.take(MAX_FILE + 1).read_to_end(&mut text)?;
    if text.len() as u64 > MAX_FILE {
        return Err(std::io::Error::new(std::io::ErrorKind::FileTooLarge, format!("longer than {MAX_FILE} bytes")));
    }
    warren_config::encoding::to_string_with_mark(&text)
}

/// The hash of what was imported by hand, to compare with that of boots.
pub fn hash(text: &[u8], algorithm: DefinitionsHash) -> String {
    let mut hasher = Hasher::new(algorithm);
    hasher.update(text);
    hasher.finish()
}

enum Hasher {
    Sha224(Sha224),
    Sha256(Sha256),
    Sha384(Sha384),
    Sha512(Sha512),
}

impl Hasher {
    fn new(algorithm: DefinitionsHash) -> Self {
        match algorithm {
            DefinitionsHash::Sha224 => Hasher::Sha224(Sha224::new()),
            DefinitionsHash::Sha256 => Hasher::Sha256(Sha256::new()),
            DefinitionsHash::Sha384 => Hasher::Sha384(Sha384::new()),
            DefinitionsHash::Sha512 => Hasher::Sha512(Sha512::new()),
        }
    }

    fn update(&mut self, text: &[u8]) {
        match self {
            Hasher::Sha224(hasher) => hasher.update(text),
            Hasher::Sha256(hasher) => hasher.update(text),
            Hasher::Sha384(hasher) => hasher.update(text),
            Hasher::Sha512(hasher) => hasher.update(text),
        }
    }

    fn finish(self) -> String {
        let hash = match self {
            Hasher::Sha224(hasher) => hasher.finalize().to_vec(),
            Hasher::Sha256(hasher) => hasher.finalize().to_vec(),
            Hasher::Sha384(hasher) => hasher.finalize().to_vec(),
            Hasher::Sha512(hasher) => hasher.finalize().to_vec(),
        };
        HEXLOWER.encode(&hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(path: &Path) -> settings::Definitions {
        settings::Definitions { paths: vec![path.to_owned()], hash: DefinitionsHash::Sha256 }
    }

    #[test]
    fn a_directory_is_read_in_the_order_of_its_names_and_its_other_files_are_not() {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in
            [("b.json", "{}"), ("a.json", "{\"users\": []}"), ("notes.txt", "not JSON"), (".hidden.json", "{")]
        {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        assert!(Definitions::read(&settings(directory.path())).unwrap().is_some());
        assert_eq!(files(directory.path()).unwrap(), ["a.json", "b.json"].map(|name| directory.path().join(name)));
    }

    #[test]
    fn a_file_that_is_no_document_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("broken.json");
        std::fs::write(&file, "{").unwrap();
        let why = Definitions::read(&settings(directory.path())).err().unwrap().to_string();
        assert!(why.contains("broken.json"), "{why}");
        let none = settings::Definitions { paths: Vec::new(), ..settings(directory.path()) };
        assert!(Definitions::read(&none).unwrap().is_none());
    }
}
