//! Lists a directory. `object_store` leaves out a file whose metadata it cannot read, and pruning would then delete what
//! that file names.

use crate::LISTING_CHUNK;
use futures::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use std::fs::{self, ReadDir};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::UNIX_EPOCH;
use varve_env::store::Object;

/// All files below `directory`, in chunks. Their keys are their absolute paths without the first slash.
pub(crate) fn list(directory: &Path) -> BoxStream<'static, object_store::Result<Vec<Object>>> {
    let step = |mut walk: Walk| async move {
        let read = move || walk.next_chunk().map(|chunk| (!chunk.is_empty()).then_some((chunk, walk)));
        let outcome = tokio::task::spawn_blocking(read).await?;
        outcome.map_err(|error| object_store::Error::Generic { store: "directory", source: error.into() })
    };
    stream::try_unfold(Walk { unread: vec![format!("/{directory}").into()], entries: None }, step).boxed()
}

struct Walk {
    /// The directories that are not opened yet.
    unread: Vec<PathBuf>,
    entries: Option<ReadDir>,
}

impl Walk {
    /// The next files; none at the end. Blocks.
    fn next_chunk(&mut self) -> io::Result<Vec<Object>> {
        let mut chunk = Vec::new();
        while chunk.len() < LISTING_CHUNK {
            let Some(entry) = self.entries.as_mut().and_then(Iterator::next) else {
                let Some(directory) = self.unread.pop() else { break };
                self.entries = unless_deleted(fs::read_dir(directory))?;
                continue;
            };
            let path = entry?.path();
            let Some(metadata) = unless_deleted(fs::metadata(&path))? else { continue };
            let key = path.to_string_lossy().trim_start_matches('/').to_owned();
            // `object_store` writes to `name#1`, and renames it.
            let is_unfinished = key.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u64>().is_ok());
            if metadata.is_dir() {
                self.unread.push(path);
            } else if metadata.is_file() && !is_unfinished {
                let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                let modified_ms = i64::try_from(modified.as_millis()).unwrap_or(i64::MAX);
                chunk.push(Object { key, size_bytes: metadata.len(), modified_ms });
            }
        }
        Ok(chunk)
    }
}

fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
