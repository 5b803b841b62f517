use super::matcher::key_match;
use super::*;

/// The model of the book *Distributed Services with Go*.
const BOOK: &str = include_str!("../../testdata/book/model.conf");

fn error_of(text: &str) -> String {
    Model::parse("model.conf", text).expect_err(text).to_string()
}

/// The default model with a replacement.
fn default_with(from: &str, to: &str) -> String {
    assert!(DEFAULT_MODEL.contains(from), "{from}");
    DEFAULT_MODEL.replacen(from, to, 1)
}

#[test]
fn the_default_model_supports_everything() {
    let model = Model::default();
    let RuleFeatures { roles, prefixes, any_subject, any_action } = model.features;
    assert!(roles && prefixes && any_subject && any_action);
    assert!(model.supports_deny() && model.is_effect_optional());
    assert!(model.matcher.standard.is_some());
}

#[test]
fn the_model_of_the_book_works() {
    let model = Model::parse("model.conf", BOOK).unwrap();
    let RuleFeatures { roles, prefixes, any_subject, any_action } = model.features;
    assert!(!roles && !prefixes && !any_subject && !any_action);
    assert!(!model.supports_deny() && !model.is_effect_optional());
    assert_eq!(model.effect, ModelEffect::Allow);
    assert!(model.matcher.standard.is_some());
}

#[test]
fn ignores_space_comments_and_line_breaks() {
    let text = "\u{feff}; a comment\r\n[ request_definition ]\r\nr=sub,obj,act # so\r\n[policy_definition]\r\np = act , sub,obj\r\n\
                [policy_effect]\r\ne = some( where(p.eft==allow) )\r\n[matchers]\r\nm = r.sub == p.sub && \\\r\n  # no\r\n\
                r.obj==p.obj&&r.act == p.act\r\n";
    let model = Model::parse("model.conf", text).unwrap();
    assert_eq!(model.matcher, Model::parse("model.conf", BOOK).unwrap().matcher);
    assert_eq!(model.fields, [Field::Action, Field::Subject, Field::Object]);
}

#[test]
fn errors_include_the_line() {
    for (text, expected) in [
        (
            default_with("[request_definition]", "[Request_definition]"),
            "line 2: \"Request_definition\" is not a section",
        ),
        (
            default_with("r = sub, obj, act", "r = sub, obj"),
            "line 3: the request definition must be `r = sub, obj, act`",
        ),
        (
            default_with("r = sub", "r2 = sub"),
            "line 3: \"r2\" is not supported; [request_definition] only has the key `r`",
        ),
        (
            default_with("p = sub, obj, act, eft", "p = sub, obj, eft"),
            "line 6: the policy definition must have the fields",
        ),
        (
            default_with("p = sub, obj, act, eft", "p = sub, obj, act, dom"),
            "line 6: the policy definition must have the fields",
        ),
        (
            default_with("p = sub, obj, act, eft", "p = sub, sub, obj, act"),
            "line 6: the policy definition must have the fields",
        ),
        (default_with("g = _, _", "g = _, _, _"), "line 9: the role definition must be `g = _, _`"),
        (default_with("g = _, _", "g = _, _\ng = _, _"), "line 10: `g` is duplicated"),
        (default_with("[role_definition]\ng = _, _", ""), "line 14: the model has no roles"),
        (
            default_with("g(r.sub, p.sub)", "r.sub == p.sub"),
            "line 15: roles are defined, but the matcher does not use them",
        ),
        (
            default_with("some(where (p.eft == allow)) && ", ""),
            "line 12: this effect allows requests without a rule",
        ),
        (default_with("e = some", "e = all"), "line 12: the effect must be"),
        (default_with("m = ", "= "), "line 15: \"\" is not supported"),
        (default_with("m = (", "m ("), "line 15: "),
        (
            default_with("[matchers]", "[matchers]\nnonsense"),
            "line 15: the line is neither a [section] nor `key = value`",
        ),
        (format!("x = 1\n{DEFAULT_MODEL}"), "line 1: the line is neither a [section]"),
        (default_with("keyMatch(", "keyMatch2("), "line 15: \"keyMatch2\" is not supported in a matcher"),
        (default_with("keyMatch(", "regexMatch("), "line 15: \"regexMatch\" is not supported in a matcher"),
        (
            default_with("keyMatch(r.obj, p.obj)", "keyMatch"),
            "line 15: \"keyMatch\" is not supported in a matcher",
        ),
        (default_with("r.act == p.act", "eval(p.act)"), "line 15: \"eval\" is not supported in a matcher"),
        (
            default_with("r.act == p.act", "r.act == p.action"),
            "line 15: \"p.action\" is not supported in a matcher",
        ),
        (
            default_with("r.act == p.act", "r.sub.name == p.act"),
            "line 15: \"r.sub.name\" is not supported in a matcher",
        ),
        (default_with("r.act == p.act", "r.act + p.act"), "line 15: \"+\" is not supported in a matcher"),
        (default_with("r.act == p.act", "r.act == 'x'"), "line 15: \"'\" is not supported in a matcher"),
        (default_with("r.act == p.act", "r.act == \"x"), "line 15: \"\\\"\" is not supported in a matcher"),
        (default_with("r.act == p.act", "{loop {}}"), "line 15: \"{\" is not supported in a matcher"),
        (
            default_with("r.act == p.act", "r.obj == \"eu-r1.events\""),
            "line 15: \"\\\"eu-r1.events\\\"\" is not supported in a matcher",
        ),
        // The comment does not continue on the next line.
        (
            default_with("m = ", "m = r.act == p.act # the action \\\n"),
            "line 16: \"(p.sub\" is not supported; [matchers] only has the key `m`",
        ),
        (
            default_with("r.act == p.act", &format!("{}r.act == p.act{}", "(".repeat(16), ")".repeat(16))),
            "line 15: a matcher is limited to",
        ),
        (default_with("r.act == p.act", "!!(r.act == p.act)"), "line 15: a matcher is limited to"),
        (
            default_with("m = ", &format!("m = {}", "r.obj == p.obj || \\\n".repeat(100))),
            "line 15: a matcher is limited to",
        ),
        (default_with("r = sub", "r\u{7} = sub"), "line 3: the line contains control characters"),
        (default_with("[matchers]", &"x".repeat(2000)), "line 14: the line has more than 1024 bytes"),
    ] {
        let error = error_of(&text);
        assert!(error.starts_with(&format!("model.conf, {expected}")), "{error}\n  expected {expected}");
    }
    Model::parse("model.conf", &default_with("r.act == p.act", "r.obj == \"pr.events\"")).unwrap();
    let empty_matcher = DEFAULT_MODEL.split("m = ").next().unwrap().to_owned() + "m =";
    assert!(error_of(&empty_matcher).contains("is not supported in a matcher"));
    for section in ["request_definition", "policy_definition", "policy_effect", "matchers"] {
        let start = BOOK.find(&format!("[{section}]")).unwrap();
        let rest = &BOOK[start + 1..];
        let end = rest.find('[').map_or(BOOK.len(), |at| start + 1 + at);
        let error = error_of(&format!("{}{}", &BOOK[..start], &BOOK[end..]));
        assert!(error.starts_with(&format!("model.conf: [{section}] with `")), "{error}");
    }
}

#[test]
fn recognises_matchers_that_require_the_subject() {
    let requires = |matcher: &str| {
        let text = BOOK.replace("r.sub == p.sub && r.obj == p.obj && r.act == p.act", matcher);
        Model::parse("model.conf", &text).expect(matcher).matcher.requires_subject
    };
    assert!(Model::default().matcher.requires_subject);
    for matcher in [
        "(r.sub == p.sub && r.obj == p.obj)",
        "(r.obj == p.obj || r.obj == \"x\") && (p.sub == \"*\" || r.sub == p.sub)",
    ] {
        assert!(requires(matcher), "{matcher}");
    }
    for matcher in [
        "r.sub == p.sub || r.sub == \"root\"",
        "r.obj == p.obj && r.sub == p.sub || r.act == p.act",
        "(r.sub == p.sub || r.sub == \"root\") && r.obj == p.obj",
        "r.obj == p.obj && !(r.sub == p.sub)",
        "r.sub != p.sub && r.obj == p.obj",
        "(r.sub == p.sub) == (r.obj == p.obj)",
    ] {
        assert!(!requires(matcher), "{matcher}");
    }
}

#[test]
fn keys_match_prefixes() {
    for (key, pattern) in [
        ("logs-a", "logs-*"),
        ("logs-", "logs-*"),
        ("a", "*"),
        ("*", "*"),
        ("a", "a"),
        ("group:a", "*"),
        ("group:a", "group:*"),
        ("groups", "group*"),
    ] {
        assert!(key_match(key, pattern), "{key} {pattern}");
    }
    for (key, pattern) in [
        ("logs", "logs-*"),
        ("a", "b"),
        ("ab", "a"),
        ("*", "a"),
        ("é", "a*"),
        ("group:a", "g*"),
        ("group:a", "group*"),
        ("group:a", "group:b*"),
    ] {
        assert!(!key_match(key, pattern), "{key} {pattern}");
    }
}
