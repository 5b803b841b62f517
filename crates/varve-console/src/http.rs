//! Requests and answers: security, forms, and the connections of browsers.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request as HttpRequest, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use maud::{Markup, html};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use varve_client::Client;

use crate::guard::{Guard, Refusal};
use crate::view::{MAY_HAVE_HAPPENED, Problem};
use crate::{pages, peer, view};

/// Open connections. A browser opens up to six.
const CONNECTIONS_MAX: usize = 64;
/// Open connections of other users of this machine. Their requests are refused. With a limit of their own, they cannot
/// use up [`CONNECTIONS_MAX`].
const REFUSED_CONNECTIONS_MAX: usize = 8;
/// Longest time between two requests on a connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(75);
/// Longest time until a form has arrived.
const FORM_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest time to render a page, including all calls to the cluster.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for the calls of a console's client. It is shorter than that of a page, so that the page can say why a
/// call failed.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// Time limit for one attempt of a call. It leaves time for other servers: one that has lost power does not refuse
/// connections.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit of a form, in bytes. It is URL-encoded, where many characters take three bytes or more.
const FORM_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Only files of the console itself, no inline scripts or styles, and no frames.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const HTML: &str = "text/html; charset=utf-8";

const FILES: [(&str, &str, &str); 3] = [
    ("/static/console.css", "text/css; charset=utf-8", include_str!("../static/console.css")),
    ("/static/console.js", "text/javascript; charset=utf-8", include_str!("../static/console.js")),
    ("/static/icon.svg", "image/svg+xml", include_str!("../static/icon.svg")),
];

/// Texts about the connection, for the pages.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The cluster, for example `context prod`.
    pub target: String,
    /// Flags with which commands reach the same cluster.
    pub command_flags: String,
}

/// The console of one cluster. Clones are handles.
#[derive(Debug, Clone)]
pub struct Console(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: Client,
    settings: Settings,
    guard: Guard,
    is_private: bool,
    /// The result of the last change, for the next page.
    notice: Mutex<Option<String>>,
}

/// A request for a page.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) path: String,
    pub(crate) query: Fields,
    /// The fields of a sent form; `None` for a request that changes nothing.
    pub(crate) form: Option<Fields>,
}

/// Names with values, of a query or a form.
#[derive(Debug, Default, Clone)]
pub(crate) struct Fields(Vec<(String, String)>);

/// The answer of a page.
#[derive(Debug)]
pub(crate) enum Answer {
    Page(view::Page),
    /// After a change: another page, with a notice.
    Changed {
        to: String,
        notice: String,
    },
    /// Bytes to save as a file.
    File {
        name: String,
        bytes: Bytes,
    },
}

impl Fields {
    fn parse(text: &[u8]) -> Self {
        Self(form_urlencoded::parse(text).into_owned().collect())
    }

    /// The value of a field without surrounding spaces; empty if it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.raw(name).trim()
    }

    /// The value of a field as it was sent; empty if it is missing.
    pub(crate) fn raw(&self, name: &str) -> &str {
        self.0.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value)
    }

    #[cfg(test)]
    pub(crate) fn of(pairs: &[(&str, &str)]) -> Self {
        Self(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }
}

impl Console {
    /// The console of the user who runs this process, at this address. Also returns the URL that logs a browser in, which
    /// contains a secret.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn for_user(client: Client, settings: Settings, addr: SocketAddr) -> io::Result<(Self, String)> {
        let (guard, url) = Guard::for_user(addr)?;
        Ok((Self::new(client, settings, guard, true), url))
    }

    /// Pages for everyone who reaches them. They change nothing, and show no records.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn public(client: Client, settings: Settings) -> io::Result<Self> {
        Ok(Self::new(client, settings, Guard::for_everyone()?, false))
    }

    fn new(client: Client, settings: Settings, guard: Guard, is_private: bool) -> Self {
        Self(Arc::new(Inner { client, settings, guard, is_private, notice: Mutex::default() }))
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Whether only one user can open the pages. Only then they show records, and change the cluster.
    pub(crate) fn is_private(&self) -> bool {
        self.0.is_private
    }

    /// The hidden field that each form with a change needs.
    pub(crate) fn form_secret(&self) -> Markup {
        html! { input type="hidden" name="secret" value=(self.0.guard.form_secret); }
    }

    /// Answers a request. `is_other_user` says whether the connection belongs to another user of this machine.
    pub async fn answer(&self, request: HttpRequest<Bytes>, is_other_user: bool) -> Response<Bytes> {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        if let Some((_, kind, text)) = FILES.iter().find(|(file, ..)| *file == path) {
            return respond(StatusCode::OK, kind, Bytes::from_static((*text).as_bytes()));
        }
        if is_other_user {
            return self.refuse(
                StatusCode::FORBIDDEN,
                "This console belongs to another user",
                "Start your own.",
            );
        }
        let is_change = match parts.method {
            Method::GET | Method::HEAD => false,
            Method::POST if self.0.is_private => true,
            _ => return self.refuse(StatusCode::METHOD_NOT_ALLOWED, "Method not supported", ""),
        };
        let query = Fields::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let checked = self.0.guard.check_origin(&parts.headers, is_change);
        if checked.is_ok() && path == "/login" {
            return self.log_in(query.get("secret"));
        }
        if let Err(refusal) = checked.and_then(|()| self.0.guard.check_login(&parts.headers)) {
            let advice = refusal.advice(self.0.is_private);
            return self.refuse(StatusCode::FORBIDDEN, "Access denied", advice);
        }
        let form = is_change.then(|| Fields::parse(&body));
        if form.as_ref().is_some_and(|form| !self.0.guard.is_own_form(form.raw("secret"))) {
            let advice = "The console was restarted since the page was loaded. Reload the page with the form, and try again.";
            return self.refuse(StatusCode::FORBIDDEN, "This form is too old", advice);
        }
        // A refresh of a part of the page does not show the notice. It stays for the next whole page.
        let is_refresh = parts.headers.contains_key("x-refresh");
        let request = Request { path: path.to_owned(), query, form };
        let answer = tokio::time::timeout(PAGE_TIMEOUT, pages::answer(self, &request)).await;
        self.finish(answer.unwrap_or_else(|_| Err(timeout_problem(is_change))), is_refresh)
    }

    fn finish(&self, answer: Result<Answer, Problem>, is_refresh: bool) -> Response<Bytes> {
        let page = match answer {
            Ok(Answer::Page(page)) => page,
            Err(problem) => view::problem_page(problem),
            Ok(Answer::Changed { to, notice }) => {
                *self.notice() = Some(notice);
                let mut response = respond(StatusCode::SEE_OTHER, HTML, Bytes::new());
                // Addresses of pages are ASCII.
                if let Ok(to) = HeaderValue::from_str(&to) {
                    response.headers_mut().insert(header::LOCATION, to);
                }
                return response;
            }
            Ok(Answer::File { name, bytes }) => {
                let mut response = respond(StatusCode::OK, "application/octet-stream", bytes);
                if let Ok(value) = HeaderValue::from_str(&format!("attachment; filename=\"{name}\"")) {
                    response.headers_mut().insert(header::CONTENT_DISPOSITION, value);
                }
                return response;
            }
        };
        let notice = if is_refresh { None } else { self.notice().take() };
        let status = page.status;
        respond(status, HTML, view::document(self, page, notice).into_string().into())
    }

    fn notice(&self) -> std::sync::MutexGuard<'_, Option<String>> {
        self.0.notice.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the cookie, and returns a page that opens the overview. A redirect would not work: the browser follows it
    /// without the cookie (`SameSite=Strict`) if another program has opened this address.
    fn log_in(&self, secret: &str) -> Response<Bytes> {
        let cookie = self.0.guard.log_in(secret).and_then(|cookie| HeaderValue::from_str(&cookie).ok());
        let Some(cookie) = cookie else {
            let advice = Refusal::NoLogin.advice(self.0.is_private);
            return self.refuse(StatusCode::FORBIDDEN, "Access denied", advice);
        };
        let mut response = respond(StatusCode::OK, HTML, view::login_page().into_string().into());
        response.headers_mut().insert(header::SET_COOKIE, cookie);
        response
    }

    fn refuse(&self, status: StatusCode, message: &str, advice: &str) -> Response<Bytes> {
        let page = view::bare_page(message, advice);
        respond(status, HTML, page.into_string().into())
    }
}

/// The problem of a page that took too long.
fn timeout_problem(is_change: bool) -> Problem {
    let advice = if is_change { MAY_HAVE_HAPPENED } else { "Try again, or see the overview." };
    Problem::new(StatusCode::GATEWAY_TIMEOUT, "The cluster did not answer in time").advice(advice)
}

impl Refusal {
    fn advice(self, is_private: bool) -> &'static str {
        match self {
            Self::Host if is_private => {
                "Use the address that the program printed. Other names could belong to another web site."
            }
            Self::Host => {
                "Use the IP address of the server instead of its name, which could belong to another web site."
            }
            Self::OtherSite => "Another web site has caused this request.",
            Self::NoLogin => "Open the address that `varve console` printed when it started.",
        }
    }
}

fn respond(status: StatusCode, kind: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// Serves a console to browsers. Never returns.
pub async fn serve(listener: TcpListener, console: Console) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let refused = Arc::new(Semaphore::new(REFUSED_CONNECTIONS_MAX));
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let is_other_user = stream.local_addr().is_ok_and(|local| peer::is_other_user(from, local));
                let permit = if is_other_user {
                    Arc::clone(&refused).try_acquire_owned().ok()
                } else {
                    // The semaphore is never closed.
                    Arc::clone(&connections).acquire_owned().await.ok()
                };
                let Some(permit) = permit else { continue };
                let console = console.clone();
                tokio::spawn(async move {
                    serve_connection(stream, console, is_other_user).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, console: Console, is_other_user: bool) {
    let service = service_fn(move |request: HttpRequest<Incoming>| {
        let console = console.clone();
        async move {
            let (parts, body) = request.into_parts();
            let body = Limited::new(body, FORM_BYTES_MAX).collect();
            let response = match tokio::time::timeout(FORM_TIMEOUT, body).await {
                Ok(Ok(body)) => {
                    let request = HttpRequest::from_parts(parts, body.to_bytes());
                    console.answer(request, is_other_user).await
                }
                Ok(Err(_)) => {
                    let advice = "Use `varve produce` for large records.";
                    console.refuse(StatusCode::PAYLOAD_TOO_LARGE, "The form is too large", advice)
                }
                Err(_) => console.refuse(StatusCode::REQUEST_TIMEOUT, "The form did not arrive in time", ""),
            };
            Ok::<_, Infallible>(response.map(Full::new))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    // A browser may close a connection at any time.
    drop(connection.await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_are_decoded() {
        let form = Fields::parse(b"name=+a%26b+&empty=&name=second");
        assert_eq!((form.get("name"), form.raw("name")), ("a&b", " a&b "));
        assert_eq!((form.get("empty"), form.get("missing")), ("", ""));
    }

    #[test]
    fn a_change_without_an_answer_may_have_happened() {
        let shown = |is_change| html! { (timeout_problem(is_change)) }.into_string();
        assert!(shown(true).contains("may have happened") && !shown(false).contains("may have happened"));
    }

    #[test]
    fn a_refused_name_can_be_replaced() {
        assert!(Refusal::Host.advice(true).contains("the address that the program printed"));
        // A server prints no address of its console.
        assert!(Refusal::Host.advice(false).contains("the IP address of the server"));
    }

    #[test]
    fn every_answer_forbids_foreign_content() {
        let response = respond(StatusCode::OK, HTML, Bytes::new());
        let header =
            |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
        assert!(header("content-security-policy").starts_with("default-src 'none'; script-src 'self';"));
        assert!(!header("content-security-policy").contains("unsafe"));
        assert_eq!(header("x-content-type-options"), "nosniff");
        assert_eq!(header("referrer-policy"), "no-referrer");
    }
}
