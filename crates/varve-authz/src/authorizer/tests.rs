use futures::FutureExt;

use super::*;
use crate::model::{DEFAULT_MODEL, Model};

fn policy(text: &str) -> Policy {
    Policy::parse(Model::default(), "policy.csv", text).unwrap()
}

fn authorizer(text: &str) -> Authorizer {
    Authorizer::new(policy(text))
}

/// Resolves a future that must be ready.
fn now<T>(ready: impl Future<Output = T>) -> T {
    ready.now_or_never().expect("the future is ready")
}

#[test]
fn clones_share_the_policy() {
    let authorizer = authorizer("p, a, t, produce");
    let decide = || now(authorizer.decide("a", Object::Topic("t"), Action::Produce));
    assert!(decide().allowed);
    authorizer.clone().replace(policy("p, a, t, consume"));
    assert!(!decide().allowed);
    assert_eq!(authorizer.generation(), 1);
}

#[test]
fn the_permission_of_a_stream_follows_the_policy() {
    let authorizer = authorizer("p, a, t, produce");
    let mut permission = now(authorizer.stream_permission("a", Object::Topic("t"), Action::Produce));
    assert!(now(permission.decision()).allowed);
    authorizer.replace(policy("p, a, t, consume"));
    assert!(!now(permission.decision()).allowed);
    authorizer.replace(policy("p, a, t, produce"));
    assert_eq!(now(permission.decision()).rule().unwrap().line, 1);
}

#[tokio::test]
async fn until_denied_returns_when_the_policy_denies() {
    let authorizer = authorizer("p, a, t, consume");
    let mut permission = authorizer.stream_permission("a", Object::Topic("t"), Action::Consume).await;
    let waiting = tokio::spawn(async move { permission.until_denied().await });
    // The first policy does not affect it, the second does.
    authorizer.replace(policy("p, a, *, consume"));
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    authorizer.replace(policy("p, a, t, consume, deny"));
    let refused = waiting.await.unwrap();
    assert_eq!(refused.basis.to_string(), "rule policy.csv:1: p, a, t, consume, deny");
    let mut never = authorizer.stream_permission("b", Object::Cluster, Action::Admin).await;
    assert!(!never.until_denied().await.allowed, "immediately if it was never allowed");
}

#[test]
fn decisions_are_consistent_during_replacements() {
    let authorizer = authorizer("p, a, t, produce");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..500 {
                    let decision = now(authorizer.decide("a", Object::Topic("t"), Action::Produce));
                    // The rule must belong to the policy that decided.
                    assert_eq!(decision.allowed, decision.rule().unwrap().effect == crate::Effect::Allow);
                }
            });
        }
        for at in 0..50 {
            let effect = if at % 2 == 0 { "deny" } else { "allow" };
            authorizer.replace(policy(&format!("p, a, t, produce, {effect}")));
        }
    });
    assert_eq!(authorizer.generation(), 50);
}

#[tokio::test]
async fn many_decisions_let_other_tasks_run() {
    let authorizer = authorizer("p, a, t*, produce");
    let other = tokio::spawn(async {});
    for at in 0..200 {
        assert!(authorizer.decide("a", Object::Topic(&format!("t{at}")), Action::Produce).await.allowed);
    }
    assert!(other.is_finished());
}

#[tokio::test]
async fn few_expensive_decisions_let_other_tasks_run() {
    let rules: String = (0..16 * INLINE_RULES_MAX).map(|at| format!("p, a, t{at}, produce\n")).collect();
    // With this matcher, each rule can match each request.
    let model =
        Model::parse("model.conf", &DEFAULT_MODEL.replace("m = ", "m = r.sub == \"root\" || ")).unwrap();
    let authorizer = Authorizer::new(Policy::parse(model, "policy.csv", &rules).unwrap());
    let other = tokio::spawn(async {});
    for topic in ["x", "y", "z"] {
        assert!(!authorizer.decide("a", Object::Topic(topic), Action::Describe).await.allowed);
    }
    assert!(other.is_finished());
}

#[tokio::test]
async fn decisions_of_casbin_are_cached_until_the_policy_changes() {
    let text = DEFAULT_MODEL.replace("m = ", "m = r.sub != \"mallory\" && ");
    let model = Model::parse("model.conf", &text).unwrap();
    // The second policy needs another thread.
    for roles in [1, INLINE_RULES_MAX + 1] {
        let custom = |effect: &str| {
            let lines = (0..roles).map(|at| format!("p, r{at}, t, produce, {effect}\ng, a, r{at}"));
            Policy::parse(model.clone(), "policy.csv", &lines.collect::<Vec<_>>().join("\n")).unwrap()
        };
        let authorizer = Authorizer::new(custom("allow"));
        let topic = Object::Topic("t");
        let decision = authorizer.decide("a", topic, Action::Produce).await;
        assert!(decision.allowed);
        assert_eq!(authorizer.current().cache.get("a", topic, Action::Produce), Some(decision));
        assert!(!authorizer.decide("a", Object::Group("t"), Action::Produce).await.allowed);
        authorizer.replace(custom("deny"));
        assert!(!authorizer.decide("a", topic, Action::Produce).await.allowed);
    }
}
