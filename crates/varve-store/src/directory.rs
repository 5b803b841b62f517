//! Lists and writes the files of a directory, where `object_store` does not suit.
//!
//! It leaves out a file whose metadata it cannot read, and pruning would then delete what that file names. It also creates
//! files that all users can read, and a store has records and the hashes of passwords.

use crate::LISTING_CHUNK;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use std::fs::{self, DirBuilder, File, ReadDir};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::UNIX_EPOCH;
use varve_env::store::Object;

/// All files below `directory`, in chunks. Their keys are their absolute paths without the first slash.
pub(crate) fn list(directory: &Path) -> BoxStream<'static, object_store::Result<Vec<Object>>> {
    let step = |mut walk: Walk| async move {
        let read = move || walk.next_chunk().map(|chunk| (!chunk.is_empty()).then_some((chunk, walk)));
        run_blocking(read).await
    };
    stream::try_unfold(Walk { unread: vec![format!("/{directory}").into()], entries: None }, step).boxed()
}

/// Creates or replaces a file, atomically and durably. Only this user can read it, and the directories that it creates.
pub(crate) async fn put(path: Path, body: Bytes) -> object_store::Result<()> {
    run_blocking(move || {
        let path = PathBuf::from(format!("/{path}"));
        let directory = path.parent().ok_or(ErrorKind::IsADirectory)?;
        let missing = directory.ancestors().take_while(|ancestor| !ancestor.exists()).count();
        if missing > 0 {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let (mut file, unfinished) = create_unfinished(&path)?;
        let written = file
            .write_all(&body)
            .and_then(|()| file.sync_all())
            .and_then(|()| fs::rename(&unfinished, &path));
        written.inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        directory.ancestors().take(missing + 1).try_for_each(|changed| File::open(changed)?.sync_all())
    })
    .await
}

/// Creates the file `path#N`, with a number that no other write uses.
fn create_unfinished(path: &std::path::Path) -> io::Result<(File, String)> {
    let mut number = 1_u64;
    loop {
        let unfinished = format!("{}#{number}", path.display());
        match File::options().write(true).create_new(true).mode(0o600).open(&unfinished) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return Ok((created?, unfinished)),
        }
    }
}

async fn run_blocking<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> object_store::Result<T> {
    let outcome = tokio::task::spawn_blocking(call).await?;
    outcome.map_err(|error| object_store::Error::Generic { store: "directory", source: error.into() })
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
            // `put` writes to `name#1`, and renames it.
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
