//! Reloads policies while they are in use.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use varve_env::{Blocking, ReportedError};

use crate::authorizer::Authorizer;
use crate::error::{PolicyError, Problem};
use crate::limits::{MODEL_FILE_BYTES_MAX, POLICY_FILE_BYTES_MAX};
use crate::model::Model;
use crate::policy::Policy;

/// Interval at which the files are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The result of a check.
#[derive(Debug)]
enum Reload {
    /// The policy in use is up to date.
    Unchanged,
    /// The files have changed, and the new policy is in use.
    Replaced,
    /// The files cannot be read or are invalid. The old policy stays in use.
    Invalid(PolicyError),
}

/// Detects changes of a policy's files, and uses the new policy if it is valid.
///
/// The content of the files is compared, so it does not matter how they are replaced: overwritten, renamed,
/// or by changing a symbolic link, as Kubernetes does.
#[derive(Debug)]
pub struct PolicyWatcher {
    authorizer: Authorizer,
    source: PolicySource,
    /// The content of the files when the policy in use was loaded.
    in_use: Contents,
    blocking: Blocking,
}

impl PolicyWatcher {
    /// Loads a policy and starts watching it.
    ///
    /// # Errors
    ///
    /// If a file is unreadable or invalid. The error contains the line.
    pub fn start(source: PolicySource, blocking: Blocking) -> Result<(Authorizer, Self), PolicyError> {
        let contents = source.read()?;
        let authorizer = Authorizer::with_blocking(source.compile(&contents)?, blocking);
        let watcher = Self { authorizer: authorizer.clone(), source, in_use: contents, blocking };
        Ok((authorizer, watcher))
    }

    /// Checks the files once. Blocks while reading and compiling.
    fn check(&mut self) -> Reload {
        let contents = match self.source.read() {
            Ok(contents) => contents,
            Err(error) => return Reload::Invalid(error),
        };
        if self.in_use == contents {
            return Reload::Unchanged;
        }
        match self.source.compile(&contents) {
            Ok(policy) => {
                self.in_use = contents;
                self.authorizer.replace(policy);
                Reload::Replaced
            }
            Err(error) => Reload::Invalid(error),
        }
    }

    /// Checks the files every two seconds, and whenever `check_requested` is notified. Never returns.
    pub async fn run(mut self, check_requested: Arc<Notify>) {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut reported = ReportedError::default();
        loop {
            let is_requested = tokio::select! {
                biased;
                () = check_requested.notified() => true,
                _ = ticks.tick() => false,
            };
            let (watcher, outcome) = self
                .blocking
                .run(move || {
                    let outcome = self.check();
                    (self, outcome)
                })
                .await;
            self = watcher;
            match outcome {
                Reload::Unchanged => reported = ReportedError::default(),
                Reload::Replaced => {
                    reported = ReportedError::default();
                    let rules = self.authorizer.with_policy(|policy| policy.rules().len());
                    tracing::info!(file = %self.source.policy_file.display(), rules, "reloaded the policy");
                }
                Reload::Invalid(error) => {
                    let error = error.to_string();
                    if reported.is_due(&error, is_requested) {
                        tracing::error!(error, "invalid policy, keeping the old one");
                    }
                }
            }
        }
    }
}

/// The files of a policy: its rules, and optionally a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicySource {
    /// The model file; `None` for the default model.
    pub model_file: Option<PathBuf>,
    /// The file with the rules.
    pub policy_file: PathBuf,
}

/// The content of the files.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Contents {
    model: Option<String>,
    policy: String,
}

impl PolicySource {
    /// Reads and compiles the policy.
    ///
    /// # Errors
    ///
    /// If a file is unreadable or invalid. The error contains the line.
    pub fn load(&self) -> Result<Policy, PolicyError> {
        self.compile(&self.read()?)
    }

    /// Reads the files without compiling. They are small, so comparing their content is the most reliable way
    /// to detect changes, independent of timestamps and links.
    fn read(&self) -> Result<Contents, PolicyError> {
        let model = self.model_file.as_deref().map(|path| read(path, MODEL_FILE_BYTES_MAX)).transpose()?;
        Ok(Contents { model, policy: read(&self.policy_file, POLICY_FILE_BYTES_MAX)? })
    }

    fn compile(&self, contents: &Contents) -> Result<Policy, PolicyError> {
        let model = match (&self.model_file, &contents.model) {
            (Some(path), Some(text)) => Model::parse(&path.display().to_string(), text)?,
            _ => Model::default(),
        };
        let mut policy = Policy::parse(model, &self.policy_file.display().to_string(), &contents.policy)?;
        policy.model_text.clone_from(&contents.model);
        Ok(policy)
    }
}

fn read(path: &Path, bytes_max: u64) -> Result<String, PolicyError> {
    let file: Arc<str> = path.display().to_string().into();
    let failed = |problem| PolicyError::new(&file, None, problem);
    let mut bytes = Vec::new();
    let opened = File::open(path).map_err(|error| failed(Problem::Read(error)))?;
    opened.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|error| failed(Problem::Read(error)))?;
    if bytes.len() as u64 > bytes_max {
        return Err(failed(Problem::FileTooLarge { bytes_max }));
    }
    String::from_utf8(bytes).map_err(|_| failed(Problem::NotText))
}

#[cfg(test)]
mod tests;
