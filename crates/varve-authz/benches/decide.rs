//! Benchmarks of decisions: by an authorizer, by a stream, and by a policy. Figures are medians.
//!
//! `cargo bench -p varve-authz`

use divan::{Bencher, black_box};
use futures::FutureExt;
use varve_authz::{Action, Authorizer, Decision, Model, Object, Policy};

/// The files of the book *Distributed Services with Go*.
const BOOK_MODEL: &str = include_str!("../testdata/book/model.conf");
const BOOK_POLICY: &str = include_str!("../testdata/book/policy.csv");

fn main() {
    divan::main();
}

fn book() -> Policy {
    let model = Model::parse("model.conf", BOOK_MODEL).expect("a valid model");
    Policy::parse(model, "policy.csv", BOOK_POLICY).expect("valid rules")
}

/// A policy with this many rules for as many subjects, half of them through a role.
fn rules(count: usize) -> Policy {
    let line = |at: usize| match at % 2 {
        0 => format!("p, user-{at}, logs-{at}-*, produce\n"),
        _ => format!("p, role-{at}, logs-{at}-*, produce\ng, user-{at}, role-{at}\n"),
    };
    let text: String = (0..count * 2 / 3).map(line).collect();
    Policy::parse(Model::default(), "policy.csv", &text).expect("valid rules")
}

fn decide(authorizer: &Authorizer) -> Decision {
    let object = Object::Topic(black_box("events"));
    authorizer
        .decide(black_box("root"), object, Action::Produce)
        .now_or_never()
        .expect("the decision is ready")
}

#[divan::bench]
fn by_an_authorizer(bencher: Bencher<'_, '_>) {
    let authorizer = Authorizer::new(book());
    bencher.bench(|| decide(&authorizer));
}

#[divan::bench(threads = [2])]
fn by_an_authorizer_in_two_threads(bencher: Bencher<'_, '_>) {
    let authorizer = Authorizer::new(book());
    bencher.bench(|| decide(&authorizer));
}

#[divan::bench]
fn checked_by_a_stream(bencher: Bencher<'_, '_>) {
    let authorizer = Authorizer::new(book());
    let mut permission = authorizer
        .stream_permission("root", Object::Topic("events"), Action::Produce)
        .now_or_never()
        .expect("the decision is ready");
    bencher.bench_local(|| {
        black_box(permission.decision().now_or_never().expect("the decision is ready").allowed)
    });
}

#[divan::bench]
fn computed_with_the_model_of_the_book(bencher: Bencher<'_, '_>) {
    let policy = book();
    bencher.bench(|| policy.decide(black_box("root"), Object::Topic(black_box("events")), Action::Produce));
}

#[divan::bench(args = [10, 100, 1_000, 10_000])]
fn computed_with_the_default_model(bencher: Bencher<'_, '_>, count: usize) {
    let policy = rules(count);
    bencher
        .bench(|| policy.decide(black_box("user-1"), Object::Topic(black_box("logs-1-a")), Action::Produce));
}

#[divan::bench(args = [100, 10_000])]
fn load(bencher: Bencher<'_, '_>, count: usize) {
    bencher.bench(|| rules(black_box(count)));
}
