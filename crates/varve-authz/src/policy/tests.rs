use proptest::prelude::*;

use super::*;
use crate::limits::{ROLE_DEPTH_MAX, RULES_MAX};
use crate::rule::Effect;

/// The files of the book *Distributed Services with Go*.
const BOOK_MODEL: &str = include_str!("../../testdata/book/model.conf");
const BOOK_POLICY: &str = include_str!("../../testdata/book/policy.csv");

fn policy(text: &str) -> Policy {
    Policy::parse(Model::default(), "policy.csv", text).expect(text)
}

fn book_model() -> Model {
    Model::parse("model.conf", BOOK_MODEL).unwrap()
}

fn error_of(model: Model, text: &str) -> String {
    Policy::parse(model, "policy.csv", text).expect_err(text).to_string()
}

fn allows(policy: &Policy, subject: &str, topic: &str, action: Action) -> bool {
    policy.decide(subject, Object::Topic(topic), action).allowed
}

#[test]
fn the_files_of_the_book_work() {
    let policy = Policy::parse(book_model(), "policy.csv", BOOK_POLICY).unwrap();
    let decision = policy.decide("root", Object::Topic("default"), Action::Produce);
    assert!(decision.allowed);
    assert_eq!(decision.basis.to_string(), "rule policy.csv:1: p, root, *, produce");
    assert!(allows(&policy, "root", "events", Action::Consume));
    let decision = policy.decide("nobody", Object::Topic("default"), Action::Produce);
    assert!(!decision.allowed && decision.rule().is_none());
    assert_eq!(decision.basis.to_string(), "no rule of policy.csv allows it");
    assert!(!allows(&policy, "root", "events", Action::Delete));
    assert!(allows(&policy, "root", "events", Action::Describe), "permission to consume includes describe");
    assert!(policy.decide("root", Object::SomeTopic, Action::Produce).allowed);
    assert!(!policy.decide("root", Object::Cluster, Action::Admin).allowed);
    // The same rules give the same result with the default model.
    let policy = self::policy(BOOK_POLICY);
    assert!(
        allows(&policy, "root", "events", Action::Produce)
            && !allows(&policy, "nobody", "events", Action::Produce)
    );
}

#[test]
fn a_literal_model_checks_the_topic_and_then_any() {
    let text = BOOK_MODEL
        .replace("p = sub, obj, act", "p = sub, obj, act, eft")
        .replace("e = some(where (p.eft == allow))", DENY_TAKES_PRECEDENCE);
    let model = Model::parse("model.conf", &text).unwrap();
    let rules = "p, a, *, produce, allow\np, a, secret, produce, deny\np, b, *, produce, deny\np, b, open, produce, allow\n";
    let policy = Policy::parse(model, "policy.csv", rules).unwrap();
    assert!(allows(&policy, "a", "open", Action::Produce));
    let denied = policy.decide("a", Object::Topic("secret"), Action::Produce);
    assert_eq!((denied.allowed, denied.rule().unwrap().line), (false, 2), "a deny of the topic wins");
    let denied = policy.decide("b", Object::Topic("open"), Action::Produce);
    assert_eq!((denied.allowed, denied.rule().unwrap().line), (false, 3), "a deny of any wins");
}

const DENY_TAKES_PRECEDENCE: &str = "e = some(where (p.eft == allow)) && !some(where (p.eft == deny))";

#[test]
fn prefixes_roles_and_denials() {
    let policy = policy(
        "# who writes logs\n\
         p, writers, logs-*, produce\n\
         p, staff, *, consume, allow\n\
         p, alice, logs-secret, produce, deny\n\
         p, *, news, consume\n\
         p, admin, *, *\n\
         \n\
         g, alice, writers\n\
         g, bob, writers\n\
         g, writers, staff\n\
         g, \"Doe, Jane\", staff\n",
    );
    assert!(
        allows(&policy, "bob", "logs-a", Action::Produce) && !allows(&policy, "bob", "log", Action::Produce)
    );
    assert!(allows(&policy, "alice", "logs-a", Action::Produce));
    let denied = policy.decide("alice", Object::Topic("logs-secret"), Action::Produce);
    assert_eq!(denied.basis.to_string(), "rule policy.csv:4: p, alice, logs-secret, produce, deny");
    assert!(allows(&policy, "bob", "logs-secret", Action::Produce));
    assert!(allows(&policy, "bob", "other", Action::Consume), "a role of a role");
    assert!(allows(&policy, "Doe, Jane", "other", Action::Consume));
    assert!(
        allows(&policy, "stranger", "news", Action::Consume)
            && !allows(&policy, "stranger", "olds", Action::Consume)
    );
    assert!(allows(&policy, "writers", "logs-a", Action::Produce), "a role's name is a subject too");
    for action in Action::ALL {
        assert!(allows(&policy, "admin", "x", action));
        assert!(policy.decide("admin", Object::Cluster, action).allowed);
        assert!(
            !policy.decide("bob", Object::Cluster, action).allowed
                || action == Action::Consume
                || action == Action::Describe
        );
    }
}

#[test]
fn describe_is_implied_and_can_be_denied() {
    let policy = policy(
        "p, a, t, produce\np, b, t, create\np, c, t, produce\np, c, t, describe, deny\np, d, t, consume, deny\n",
    );
    assert!(allows(&policy, "a", "t", Action::Describe) && !allows(&policy, "a", "u", Action::Describe));
    assert!(!allows(&policy, "b", "t", Action::Describe), "permission to create does not include describe");
    assert!(!allows(&policy, "c", "t", Action::Describe) && allows(&policy, "c", "t", Action::Produce));
    assert!(!allows(&policy, "d", "t", Action::Describe));
}

#[test]
fn some_topic_is_any_topic_in_a_rule() {
    let policy = policy(
        "p, a, logs-*, produce\np, b, *, produce, deny\np, b, t, produce\np, c, t, consume\np, d, group:g, *\n",
    );
    let some = |subject| policy.decide(subject, Object::SomeTopic, Action::Produce);
    assert!(some("a").allowed);
    let denied = some("b");
    assert_eq!((denied.allowed, denied.rule().unwrap().line), (false, 2));
    assert!(!some("c").allowed && some("c").rule().is_none());
    assert!(!some("d").allowed, "a consumer group is not a topic");
}

/// Such policies usually end with a rule that denies everything else.
#[test]
fn the_first_matching_rule_can_decide() {
    let with_priority = |model: &str| {
        let model = model.replace(DENY_TAKES_PRECEDENCE, "e = priority(p.eft) || deny");
        Model::parse("model.conf", &model).unwrap()
    };
    let rules = "p, a, x, produce, allow\np, a, *, *, deny\n";
    let policy = Policy::parse(with_priority(crate::model::DEFAULT_MODEL), "policy.csv", rules).unwrap();
    assert!(allows(&policy, "a", "x", Action::Produce) && !allows(&policy, "a", "y", Action::Produce));
    assert!(allows(&policy, "a", "x", Action::Describe) && !allows(&policy, "a", "y", Action::Describe));
    assert!(policy.decide("a", Object::SomeTopic, Action::Produce).allowed);

    let literal = BOOK_MODEL
        .replace("p = sub, obj, act", "p = sub, obj, act, eft")
        .replace("e = some(where (p.eft == allow))", DENY_TAKES_PRECEDENCE);
    let rules = "p, a, x, produce, allow\np, a, *, produce, deny\n";
    let policy = Policy::parse(with_priority(&literal), "policy.csv", rules).unwrap();
    assert!(allows(&policy, "a", "x", Action::Produce) && !allows(&policy, "a", "y", Action::Produce));
}

#[test]
fn the_highest_role_of_the_deepest_hierarchy_applies() {
    let links: String = (0..ROLE_DEPTH_MAX).map(|at| format!("g, r{at}, r{}\n", at + 1)).collect();
    let policy = policy(&format!("p, r{ROLE_DEPTH_MAX}, t, produce\n{links}"));
    assert!(allows(&policy, "r0", "t", Action::Produce));
}

#[test]
fn unusual_names_are_handled() {
    let policy = policy("p, zoë, logs-*, produce");
    let long = "x".repeat(100_000);
    for name in ["", "*", "logs-*", "é", "lé", "\0", "../../etc", "a\"b", "\\", "${x}", long.as_str()] {
        assert!(!allows(&policy, name, "logs-a", Action::Produce));
        assert_eq!(allows(&policy, "zoë", name, Action::Produce), name == "logs-*", "{name:?}");
    }
}

#[test]
fn errors_include_the_line_and_a_hint() {
    let long = "x".repeat(1100);
    let long_name = "x".repeat(257);
    for (line, expected) in [
        ("p2, a, t, produce", "\"p2\" is not a line type; use `p` for rules"),
        ("alice, t, produce", "\"alice\" is not a line type"),
        ("P, a, t, produce", "\"P\" is not a line type"),
        ("p", "the line has too few or too many fields: write `p, sub, obj, act, eft`"),
        ("p, a, t", "the line has too few or too many"),
        ("p, a, t, produce, allow, x", "the line has too few or too many"),
        ("p, a, t, produce,", "field 5 of the line is empty"),
        ("p, , t, produce", "field 2 of the line is empty"),
        ("p, \"\", t, produce", "field 2 of the line is empty"),
        ("p, a, t, read", "\"read\" is not an action; use produce, consume,"),
        ("p, a, t, Produce", "\"Produce\" is not an action"),
        ("p, a, t, produce # why", "\"produce # why\" is not an action"),
        ("p, a, t, produce, Allow", "\"Allow\" is not an effect; use allow or deny"),
        ("p, a, a*b, produce", "\"a*b\" is neither a topic, nor a prefix"),
        ("p, a, group:, consume", "\"group:\" is neither a topic"),
        ("p, a, group:a*b, consume", "\"group:a*b\" is neither a topic"),
        ("p, a, *a, produce", "\"*a\" is neither a topic"),
        ("p, a, **, produce", "\"**\" is neither a topic"),
        ("p, a, a b, produce", "\"a b\" is neither a topic"),
        ("p, a, .., produce", "\"..\" is neither a topic"),
        ("p, a, a/b, produce", "\"a/b\" is neither a topic"),
        ("p, \"a, t, produce", "misplaced quote"),
        ("p, a\"b, t, produce", "misplaced quote"),
        ("p, \"a\" b, t, produce", "misplaced quote"),
        ("p, a\u{0}, t, produce", "the line contains control characters"),
        (&format!("p, a, {long}, produce"), "the line has more than 1024 bytes"),
        (&format!("p, {long_name}, t, produce"), "a subject or role has at most 256 bytes"),
        ("g, a", "the line has too few or too many fields: write `g, subject, role`"),
        ("g, a, b, c", "the line has too few or too many"),
        ("g, a,", "field 3 of the line is empty"),
        ("g, *, b", "`*` cannot have a role, or be one"),
        ("g, a, *", "`*` cannot have a role, or be one"),
        ("g, a, a", "the roles form a cycle: a, a"),
        ("p, root, *, produce", "duplicate of line 2"),
        ("p,root,*,produce,allow", "duplicate of line 2"),
        ("g, root, ops", "duplicate of line 3"),
    ] {
        let error =
            error_of(Model::default(), &format!("# rules\np, root, *, produce\ng, root, ops\n{line}\n"));
        assert!(error.starts_with(&format!("policy.csv, line 4: {expected}")), "{line}: {error}");
    }
    for empty in ["", "\n# p, root, *, produce\n", "g, a, b\n"] {
        assert!(error_of(Model::default(), empty).starts_with("policy.csv: it contains no rules"));
    }
    let many: String = (0..=RULES_MAX).map(|at| format!("p, a, t{at}, produce\n")).collect();
    assert!(
        error_of(Model::default(), &many)
            .starts_with("policy.csv, line 10001: there are more than 10000 rules")
    );
}

#[test]
fn rules_that_the_model_ignores_are_rejected() {
    for (line, expected) in [
        ("p, a, logs-*, produce", "\"logs-*\" cannot match any topic with this model"),
        ("p, a, t, *", "this model does not support `*` as action"),
        ("p, *, t, produce", "this model does not support `*` as subject"),
        ("p, a, t, produce, allow", "the line has too few or too many fields: write `p, sub, obj, act`"),
        ("g, a, b", "the model has no roles"),
    ] {
        let error = error_of(book_model(), line);
        assert!(error.starts_with(&format!("policy.csv, line 1: {expected}")), "{line}: {error}");
    }
    let model = BOOK_MODEL.replace("p = sub, obj, act", "p = sub, obj, act, eft");
    let model = Model::parse("model.conf", &model).unwrap();
    let error = error_of(model, "p, a, t, produce, deny");
    assert!(error.starts_with("policy.csv, line 1: the model ignores `deny`"), "{error}");
}

#[test]
fn invalid_expressions_are_rejected() {
    for matcher in [
        "r.sub && r.obj",
        "r.sub == p.sub && r.obj",
        "!r.sub",
        "r.sub",
        "r.sub == p.sub &&",
        "(r.sub == p.sub",
        "r.sub , p.sub",
        "r.sub == p.sub == r.obj",
        "keyMatch(r.obj)",
        "r.sub == p.sub || r.obj",
        "r.sub != p.sub && !r.obj",
        "keyMatch(r.obj, p.obj) != \"false\"",
    ] {
        let text = BOOK_MODEL.replace("r.sub == p.sub && r.obj == p.obj && r.act == p.act", matcher);
        let refused = Model::parse("model.conf", &text)
            .and_then(|model| Policy::parse(model, "policy.csv", BOOK_POLICY));
        let error = refused.expect_err(matcher).to_string();
        assert!(error.starts_with("model.conf, line 15: cannot use the model: "), "{matcher}: {error}");
    }
}

#[test]
fn lists_subjects_and_their_rules() {
    let policy = policy(
        "p, writers, logs-*, produce\np, alice, t, consume\np, *, news, consume\ng, alice, writers\ng, bob, writers\n",
    );
    assert_eq!(policy.subjects(), ["*", "alice", "bob"]);
    let about = |subject: &str| {
        let rules = policy.rules_about(subject);
        rules.into_iter().map(|rule| (rule.rule.line, rule.via)).collect::<Vec<_>>()
    };
    let via = |name: &str| Some(name.to_owned());
    assert_eq!(about("alice"), [(1, via("writers")), (2, None), (3, via("*"))]);
    assert_eq!(about("bob"), [(1, via("writers")), (3, via("*"))]);
    assert_eq!(about("*"), [(3, None)]);
}

/// An independent implementation of the default model.
fn expected(
    rules: &[Rule],
    links: &[(String, String)],
    subject: &str,
    object: &str,
    action: Action,
) -> (bool, Option<usize>) {
    let mut names = BTreeSet::from([subject, ANY]);
    while let Some((_, role)) = links.iter().find(|(member, role)| {
        names.contains(member.as_str()) && member != ANY && !names.contains(role.as_str())
    }) {
        names.insert(role);
    }
    let applies = |rule: &Rule, object: &str| {
        let object_fits = match rule.object.strip_suffix('*') {
            Some(prefix) => object.starts_with(prefix),
            None => object == rule.object,
        };
        names.contains(rule.subject.as_str())
            && object_fits
            && rule.action.is_none_or(|named| named == action)
    };
    let find =
        |effect| (0..rules.len()).find(|at| rules[*at].effect == effect && applies(&rules[*at], object));
    match (find(Effect::Deny), find(Effect::Allow)) {
        (Some(at), _) => (false, Some(at)),
        (None, Some(at)) => (true, Some(at)),
        (None, None) => (false, None),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_engine_matches_the_default_model(
        rules in prop::collection::btree_set(("[ab*]|r[12]", "[xy*]|x[xy]|x\\*", 0..3_usize, any::<bool>()), 1..8),
        links in prop::collection::btree_set(("[ab]", "r[12]"), 0..3),
        subject in "[abc]",
        topic in "[xyz]|x[xyz]",
    ) {
        let actions = [Some(Action::Produce), Some(Action::Consume), None];
        let rules: Vec<Rule> = rules.into_iter().map(|(subject, object, action, deny)| Rule {
            file: "policy.csv".into(),
            line: 0,
            text: String::new(),
            subject,
            object,
            action: actions[action],
            effect: if deny { Effect::Deny } else { Effect::Allow },
        }).collect();
        let line = |rule: &Rule| {
            format!("p, {}, {}, {}, {}\n", rule.subject, rule.object, rule.action_word(), rule.effect.as_str())
        };
        let mut text: String = rules.iter().map(line).collect();
        text.extend(links.iter().map(|(member, role)| format!("g, {member}, {role}\n")));
        let links: Vec<_> = links.into_iter().collect();
        let policy = policy(&text);
        for action in [Action::Produce, Action::Consume, Action::Admin] {
            let decision = policy.decide(&subject, Object::Topic(&topic), action);
            let line = decision.rule().map(|rule| rule.line - 1);
            prop_assert_eq!((decision.allowed, line), expected(&rules, &links, &subject, &topic, action), "{}", text);
        }
    }

    #[test]
    fn arbitrary_files_do_not_panic(text in ".{0,200}", lines in prop::collection::vec("[pg],[ a*\",.#-]{0,12},[a*]{0,2},(produce|\\*|)(,deny)?", 0..6)) {
        let _ = Policy::parse(Model::default(), "policy.csv", &text);
        let _ = Policy::parse(Model::default(), "policy.csv", &lines.join("\n"));
        let _ = Model::parse("model.conf", &text);
    }
}

#[test]
fn groups_have_rules_of_their_own() {
    let policy = policy(
        "p, a, group:bill*, consume\np, b, orders, consume\np, c, *, consume\np, d, g*, *\np, e, group*, *\n",
    );
    let allows = |subject, group| policy.decide(subject, Object::Group(group), Action::Consume).allowed;
    assert!(allows("a", "billing") && allows("c", "billing"));
    assert!(!allows("a", "audit") && !allows("b", "orders"));
    for subject in ["d", "e"] {
        assert!(!allows(subject, "billing"), "the rule is about topics");
        assert!(policy.decide(subject, Object::Topic("groups"), Action::Consume).allowed);
    }
    assert!(!policy.decide("a", Object::Topic("billing"), Action::Consume).allowed);
    assert!(policy.decide("a", Object::Group("billing"), Action::Describe).allowed);
}

#[test]
fn transactional_ids_have_rules_of_their_own() {
    let policy = policy("p, a, transaction:pay*, produce\np, b, t*, produce\np, c, *, produce\n");
    let allows = |subject, name| policy.decide(subject, Object::Transaction(name), Action::Produce).allowed;
    assert!(allows("a", "payments") && allows("c", "payments"));
    assert!(!allows("a", "audit") && !allows("b", "payments"));
    assert!(policy.decide("a", Object::Transaction("payments"), Action::Describe).allowed);
    assert!(!policy.decide("a", Object::SomeTopic, Action::Produce).allowed);
}
