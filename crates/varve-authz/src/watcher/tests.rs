use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::*;
use crate::action::Action;
use crate::action::Object;

fn source(dir: &Path) -> PolicySource {
    PolicySource { model_file: None, policy_file: dir.join("policy.csv") }
}

fn allowed(authorizer: &Authorizer, subject: &str) -> bool {
    authorizer.with_policy(|policy| policy.decide(subject, Object::Topic("t"), Action::Produce)).allowed
}

#[test]
fn loads_valid_changes_only() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("policy.csv");
    fs::write(&file, "p, a, t, produce\n").unwrap();
    let (authorizer, mut watcher) = PolicyWatcher::start(source(dir.path()), Blocking::Inline).unwrap();
    assert!(matches!(watcher.check(), Reload::Unchanged));
    // The same length, and modified within the same second.
    fs::write(&file, "p, b, t, produce\n").unwrap();
    assert!(matches!(watcher.check(), Reload::Replaced));
    assert!(!allowed(&authorizer, "a") && allowed(&authorizer, "b"));

    fs::write(&file, "p, b, t, produce\np, c, t, prodduce\n").unwrap();
    let Reload::Invalid(error) = watcher.check() else { panic!("the policy is invalid") };
    assert!(error.to_string().ends_with("policy.csv, line 2: \"prodduce\" is not an action; use produce, consume, create, alter, delete, trim, describe, admin"), "{error}");
    assert!(allowed(&authorizer, "b"), "the old policy stays");
    assert!(matches!(watcher.check(), Reload::Invalid(_)), "each check reports it until it is corrected");
    fs::write(&file, "p, b, t, produce\n").unwrap();
    assert!(matches!(watcher.check(), Reload::Unchanged), "this policy is still in use");

    fs::write(&file, "p, b, t, produce\np, c, t, produce\n").unwrap();
    assert!(matches!(watcher.check(), Reload::Replaced));
    assert!(allowed(&authorizer, "c"));
    assert_eq!(authorizer.generation(), 2);
}

#[test]
fn a_missing_file_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("policy.csv");
    fs::write(&file, "p, a, t, produce\n").unwrap();
    let (authorizer, mut watcher) = PolicyWatcher::start(source(dir.path()), Blocking::Inline).unwrap();
    fs::remove_file(&file).unwrap();
    assert!(matches!(watcher.check(), Reload::Invalid(_)));
    assert!(allowed(&authorizer, "a"));
    fs::write(&file, "p, a, t, produce\n").unwrap();
    assert!(matches!(watcher.check(), Reload::Unchanged), "its content is unchanged");
    fs::write(&file, [b'#'; 1024 * 1024 + 1]).unwrap();
    let Reload::Invalid(error) = watcher.check() else { panic!("the file is too large") };
    assert!(error.to_string().contains("limit of 1048576 bytes"), "{error}");
    fs::write(&file, b"p, \xff, t, produce\n").unwrap();
    let Reload::Invalid(error) = watcher.check() else { panic!("the file is not text") };
    assert!(error.to_string().contains("not valid UTF-8"), "{error}");
}

#[test]
fn follows_changed_symbolic_links() {
    let dir = tempfile::tempdir().unwrap();
    let version = |name: &str, rules: &str| {
        fs::create_dir(dir.path().join(name)).unwrap();
        fs::write(dir.path().join(name).join("policy.csv"), rules).unwrap();
    };
    version("..v1", "p, a, t, produce\n");
    symlink("..v1", dir.path().join("..data")).unwrap();
    symlink("..data/policy.csv", dir.path().join("policy.csv")).unwrap();
    let (authorizer, mut watcher) = PolicyWatcher::start(source(dir.path()), Blocking::Inline).unwrap();
    assert!(allowed(&authorizer, "a"));
    version("..v2", "p, b, t, produce\n");
    symlink("..v2", dir.path().join("..data_tmp")).unwrap();
    fs::rename(dir.path().join("..data_tmp"), dir.path().join("..data")).unwrap();
    assert!(matches!(watcher.check(), Reload::Replaced));
    assert!(!allowed(&authorizer, "a") && allowed(&authorizer, "b"));
}

#[test]
fn watches_the_model() {
    let dir = tempfile::tempdir().unwrap();
    let model = dir.path().join("model.conf");
    let policy = dir.path().join("policy.csv");
    fs::write(&model, crate::model::DEFAULT_MODEL).unwrap();
    fs::write(&policy, "p, a, *, produce\n").unwrap();
    let source = PolicySource { model_file: Some(model.clone()), policy_file: policy };
    let (authorizer, mut watcher) = PolicyWatcher::start(source.clone(), Blocking::Inline).unwrap();
    fs::write(&model, "nonsense").unwrap();
    let Reload::Invalid(error) = watcher.check() else { panic!("the model is invalid") };
    assert!(error.to_string().contains("model.conf, line 1"), "{error}");
    assert!(allowed(&authorizer, "a"));
    assert!(PolicyWatcher::start(source, Blocking::Inline).is_err());
}

#[tokio::test(start_paused = true)]
async fn checks_periodically_and_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("policy.csv");
    fs::write(&file, "p, a, t, produce\n").unwrap();
    let (authorizer, watcher) = PolicyWatcher::start(source(dir.path()), Blocking::Inline).unwrap();
    let check_requested = Arc::new(Notify::new());
    tokio::spawn(watcher.run(Arc::clone(&check_requested)));
    let mut changes = authorizer.changes();

    fs::write(&file, "p, b, t, produce\n").unwrap();
    changes.changed().await.unwrap();
    assert!(allowed(&authorizer, "b"));
    // Time is paused unless all tasks wait for it: this check is triggered by the request.
    fs::write(&file, "p, c, t, produce\n").unwrap();
    let before = tokio::time::Instant::now();
    check_requested.notify_one();
    changes.changed().await.unwrap();
    assert_eq!(before.elapsed(), Duration::ZERO);
    assert!(allowed(&authorizer, "c"));
}
