use casbin::{CoreApi, DefaultModel, Enforcer, Model as _, NullAdapter};
use futures::executor::block_on;
use proptest::prelude::*;

use super::*;

const FILE: &str = "policy.csv";

const EFFECTS: [&str; 3] = [
    "some(where (p.eft == allow))",
    "some(where (p.eft == allow)) && !some(where (p.eft == deny))",
    "priority(p.eft) || deny",
];

const DEFAULT_MATCHER: &str =
    r#"(p.sub == "*" || g(r.sub, p.sub)) && keyMatch(r.obj, p.obj) && (p.act == "*" || r.act == p.act)"#;

fn model_text(effect: &str, matcher: &str) -> String {
    let roles = if matcher.contains("g(") { "[role_definition]\ng = _, _\n" } else { "" };
    format!(
        "[request_definition]\nr = sub, obj, act\n[policy_definition]\np = sub, obj, act, eft\n{roles}\
         [policy_effect]\ne = {effect}\n[matchers]\nm = {matcher}\n"
    )
}

/// The fields of a rule: subject, object, action and effect.
type Row = [String; 4];

/// Unlike a policy, it also accepts rules that cannot match with the model.
fn engine(model: &str, rows: &[Row], links: &[(String, String)]) -> Engine {
    let rule = |(line, [subject, object, action, effect]): (usize, &Row)| Rule {
        file: FILE.into(),
        line,
        text: String::new(),
        subject: subject.clone(),
        object: object.clone(),
        action: action.parse().ok(),
        effect: if effect == "allow" { Effect::Allow } else { Effect::Deny },
    };
    let rules: Vec<_> = rows.iter().enumerate().map(rule).map(Arc::new).collect();
    let links: Vec<_> =
        links.iter().cloned().map(|(member, role)| RoleLink { line: 0, member, role }).collect();
    let roles = Roles::of(&FILE.into(), &links).unwrap();
    Engine::new(Model::parse("model.conf", model).unwrap(), &rules, &links, roles).unwrap()
}

fn casbin(model: &str, rows: &[Row], links: &[(String, String)]) -> Enforcer {
    let mut model = block_on(DefaultModel::from_str(model)).unwrap();
    for row in rows {
        model.add_policy("p", "p", row.to_vec());
    }
    for (member, role) in links {
        model.add_policy("g", "g", vec![member.clone(), role.clone()]);
    }
    let mut enforcer = block_on(Enforcer::new_raw(model, NullAdapter)).unwrap();
    enforcer.build_role_links().unwrap();
    enforcer
}

/// Standard matchers, which are marked with `true`, and any others, with few brackets so that the precedence of
/// operators matters.
fn matchers() -> impl Strategy<Value = (String, bool)> {
    const SUBJECT: &str = r#"r\.sub == p\.sub|g\(r\.sub, p\.sub\)|\("\*" == p\.sub \|\| (g\(r\.sub, p\.sub\)|p\.sub == r\.sub)\)"#;
    const OBJECT: &str =
        r#"p\.obj == r\.obj|keyMatch\(r\.obj, p\.obj\)|\(p\.obj == "\*" \|\| r\.obj == p\.obj\)"#;
    const ACTION: &str =
        r#"r\.act == p\.act|\(keyMatch\(r\.act, p\.act\)\)|\(r\.act == p\.act \|\| p\.act == "\*"\)"#;
    const TEXT: &str = r#"[rp]\.(sub|obj|act)|"(a|r1|x|x\*|\*|produce|)""#;
    let comparison = prop_oneof![
        SUBJECT,
        OBJECT,
        ACTION,
        (TEXT, "==|!=", TEXT).prop_map(|(left, operator, right)| format!("{left} {operator} {right}")),
        ("g|keyMatch", TEXT, TEXT).prop_map(|(function, left, right)| format!("{function}({left}, {right})")),
    ];
    let any = comparison.prop_recursive(3, 8, 2, |inner| {
        prop_oneof![
            4 => (inner.clone(), r"&&|\|\|", inner.clone())
                .prop_map(|(left, operator, right)| format!("{left} {operator} {right}")),
            1 => (inner.clone(), "==|!=", inner.clone())
                .prop_map(|(left, operator, right)| format!("({left}) {operator} ({right})")),
            2 => ("!?", inner).prop_map(|(not, inner)| format!("{not}({inner})")),
        ]
    });
    let standard = [SUBJECT, OBJECT, ACTION].prop_map(Vec::from).prop_shuffle();
    prop_oneof![
        1 => Just((DEFAULT_MATCHER.to_owned(), true)),
        3 => standard.clone().prop_map(|conditions| (conditions.join(" && "), true)),
        2 => (standard, any.clone())
            .prop_map(|(conditions, rest)| (format!("{} && {rest}", conditions.join(" && ")), false)),
        2 => any.prop_map(|matcher| (matcher, false)),
    ]
}

fn rows() -> impl Strategy<Value = Vec<Row>> {
    let row = ["[ab*]|r[12]", r"[xy*]|xy|xy?\*|group:[x*]", r"produce|consume|\*", "allow|allow|deny"];
    prop::collection::btree_set(row, 1..10).prop_map(Vec::from_iter).prop_shuffle()
}

proptest! {
    #[test]
    fn decisions_are_those_of_casbin(
        effect in prop::sample::select(&EFFECTS[..]),
        (matcher, is_standard) in matchers(),
        mut rows in rows(),
        links in prop::collection::btree_set(("[abx]", "r[12]"), 0..4),
    ) {
        if effect == EFFECTS[0] {
            rows.retain(|[.., effect]| effect == "allow");
        }
        prop_assume!(!rows.is_empty());
        let mut links = Vec::from_iter(links);
        links.push(("r1".to_owned(), "r2".to_owned()));
        links.retain(|_| matcher.contains("g("));
        let model = model_text(effect, &matcher);
        let engine = engine(&model, &rows, &links);
        prop_assert!(engine.is_compiled() || !is_standard);
        let casbin = casbin(&model, &rows, &links);
        let file = FILE.into();
        for subject in ["a", "b", "c", "r1"] {
            let evaluator = engine.evaluator(&file, subject);
            for object in ["x", "xy", "xyz", "y", "x*", "*", "group:x"] {
                let expected = casbin.enforce((subject, object, "produce")).unwrap();
                let decision = evaluator.evaluate_name(object, Action::Produce);
                prop_assert_eq!(decision.allowed, expected, "{} {}", subject, object);
            }
        }
    }
}

#[test]
fn only_rules_for_the_subject_and_the_object_are_compared() {
    let row = |subject: &str, object: &str| [subject, object, "produce", "allow"].map(String::from);
    let mut rows = vec![row("writers", "*"), row("*", "t7*")];
    for at in 0..1_000 {
        rows.extend([
            row("a", &format!("t{at}")),
            row("a", &format!("t{at}-*")),
            row(&format!("user{at}"), "*"),
        ]);
    }
    let links = [("a".to_owned(), "writers".to_owned())];
    let engine = engine(&model_text(EFFECTS[1], DEFAULT_MATCHER), &rows, &links);
    let file = FILE.into();
    for (subject, object, rules) in [("a", "invented", 1), ("a", "t7", 3), ("a", "t8-x", 2), ("b", "t8", 0)] {
        assert_eq!(engine.evaluator(&file, subject).candidates(object).count(), rules, "{subject} {object}");
    }
}
