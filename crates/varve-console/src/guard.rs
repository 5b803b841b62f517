//! Access control of the console. The console acts with the rights of the user who started it, so other users of the
//! machine and other web sites must not reach it.
//!
//! - Other users: a secret in the address that the program prints is exchanged for a cookie. On Linux, connections of
//!   other users are also refused (`peer.rs`).
//! - DNS rebinding, where a name of another site resolves to this machine: only local names and numeric addresses are
//!   accepted as `Host`.
//! - Requests that other sites cause: browsers mark them (`Sec-Fetch-Site`, `Origin`), and each form has a secret.

use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use subtle::ConstantTimeEq;

const SECRET_BYTES: usize = 16;

/// Checks requests.
#[derive(Debug)]
pub(crate) struct Guard {
    /// `None` if everyone who reaches the address may read the pages.
    login: Option<Login>,
    /// The secret in each form.
    pub(crate) form_secret: String,
}

#[derive(Debug)]
struct Login {
    addr: SocketAddr,
    secret: String,
}

/// Why a request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The name in the address is not one of this machine.
    Host,
    /// Another web site caused the request.
    OtherSite,
    /// There is no valid cookie.
    NoLogin,
}

impl Guard {
    /// For one user, at this address. Also returns the URL that logs a browser in, which contains a secret.
    pub(crate) fn for_user(addr: SocketAddr) -> Result<(Self, String), getrandom::Error> {
        let secret = random_hex::<SECRET_BYTES>()?;
        let url = format!("http://{addr}/login?secret={secret}");
        Ok((Self { login: Some(Login { addr, secret }), form_secret: random_hex::<SECRET_BYTES>()? }, url))
    }

    /// For everyone who reaches the address.
    pub(crate) fn for_everyone() -> Result<Self, getrandom::Error> {
        Ok(Self { login: None, form_secret: random_hex::<SECRET_BYTES>()? })
    }

    /// The cookie for a correct secret.
    pub(crate) fn log_in(&self, secret: &str) -> Option<String> {
        let login = self.login.as_ref().filter(|login| is_equal(&login.secret, secret))?;
        let name = login.cookie_name();
        let secret = &login.secret;
        Some(format!("{name}={secret}; Path=/; HttpOnly; SameSite=Strict"))
    }

    /// Checks where a request comes from. `is_change` is true for requests that can change something.
    pub(crate) fn check_origin(&self, headers: &HeaderMap, is_change: bool) -> Result<(), Refusal> {
        let host = header(headers, "host").filter(|host| self.is_this_machine(host)).ok_or(Refusal::Host)?;
        let site = header(headers, "sec-fetch-site");
        let mode = header(headers, "sec-fetch-mode");
        let is_own = match (site, header(headers, "origin")) {
            (Some("same-origin"), _) => true,
            // Typed into the address bar, or opened by another program.
            (Some("none"), _) => !is_change,
            // A link on another site. The browser does not send the cookie with it.
            (Some(_), _) => !is_change && mode == Some("navigate"),
            (None, Some(origin)) => origin.strip_prefix("http://") == Some(host),
            (None, None) => true,
        };
        if is_own { Ok(()) } else { Err(Refusal::OtherSite) }
    }

    /// Checks the cookie.
    pub(crate) fn check_login(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let Some(login) = &self.login else { return Ok(()) };
        let name = login.cookie_name();
        let cookies = headers.get_all("cookie").iter().filter_map(|value| value.to_str().ok());
        let mut values = cookies.flat_map(|cookies| cookies.split("; ")).filter_map(|cookie| {
            let (found, value) = cookie.split_once('=')?;
            (found == name).then_some(value)
        });
        if values.any(|value| is_equal(&login.secret, value)) { Ok(()) } else { Err(Refusal::NoLogin) }
    }

    /// Checks the secret of a form.
    pub(crate) fn is_own_form(&self, secret: &str) -> bool {
        is_equal(&self.form_secret, secret)
    }

    /// Whether a `Host` header names this machine: `localhost` or an IP address. Any other name can belong to another
    /// site, even if it resolves to this machine.
    fn is_this_machine(&self, host: &str) -> bool {
        let (name, port) = match host.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => (name, port.parse::<u16>().ok()),
            _ => (host, Some(80)),
        };
        let ip =
            name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name).parse::<IpAddr>();
        match &self.login {
            Some(login) => {
                port == Some(login.addr.port()) && (name == "localhost" || ip == Ok(login.addr.ip()))
            }
            None => name == "localhost" || ip.is_ok(),
        }
    }
}

impl Login {
    /// Browsers send cookies to all ports of a machine, so that the consoles of several clusters need different names.
    fn cookie_name(&self) -> String {
        format!("varve-console-{}", self.addr.port())
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn is_equal(secret: &str, given: &str) -> bool {
    secret.as_bytes().ct_eq(given.as_bytes()).into()
}

/// Random bytes as hexadecimal digits.
pub(crate) fn random_hex<const BYTES: usize>() -> Result<String, getrandom::Error> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use hyper::header::{HeaderName, HeaderValue};

    use super::*;

    fn guard() -> Guard {
        Guard::for_user(SocketAddr::from(([127, 0, 0, 1], 8404))).expect("random numbers").0
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).expect("a valid value"))
        };
        pairs.iter().map(pair).collect()
    }

    #[test]
    fn only_names_of_this_machine_are_accepted() {
        let user = guard();
        let open = Guard::for_everyone().expect("random numbers");
        let check = |guard: &Guard, host| guard.check_origin(&headers(&[("host", host)]), false);
        for host in ["127.0.0.1:8404", "localhost:8404"] {
            assert_eq!(check(&user, host), Ok(()), "{host}");
        }
        for host in
            ["evil.example:8404", "127.0.0.1:8405", "127.0.0.1", "10.0.0.1:8404", "localhost.evil:8404", ""]
        {
            assert_eq!(check(&user, host), Err(Refusal::Host), "{host}");
        }
        for host in ["10.0.0.1:8402", "[fd00::1]:8402", "[::1]", "localhost:9000"] {
            assert_eq!(check(&open, host), Ok(()), "{host}");
        }
        assert_eq!(check(&open, "evil.example:8402"), Err(Refusal::Host));
        assert_eq!(user.check_origin(&HeaderMap::new(), false), Err(Refusal::Host));
    }

    #[test]
    fn other_sites_can_only_link() {
        let check = |site: &[(&'static str, &str)], is_change| {
            let host = [("host", "localhost:8404")];
            guard().check_origin(&headers(&[&host[..], site].concat()), is_change)
        };
        let navigation = [("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")];
        assert_eq!(check(&navigation, false), Ok(()));
        assert_eq!(check(&navigation, true), Err(Refusal::OtherSite));
        // Another port of this machine is the same site, but another origin.
        assert_eq!(check(&[("sec-fetch-site", "same-site")], false), Err(Refusal::OtherSite));
        assert_eq!(check(&[("sec-fetch-site", "none")], false), Ok(()));
        assert_eq!(check(&[("sec-fetch-site", "same-origin")], true), Ok(()));
        // Old browsers.
        assert_eq!(check(&[("origin", "http://localhost:8404")], true), Ok(()));
        assert_eq!(check(&[("origin", "http://localhost:3000")], true), Err(Refusal::OtherSite));
        assert_eq!(check(&[("origin", "null")], true), Err(Refusal::OtherSite));
    }

    #[test]
    fn the_secret_is_exchanged_for_a_cookie() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 8404));
        let (guard, url) = Guard::for_user(addr).expect("random numbers");
        assert_eq!(guard.log_in("wrong"), None);
        let secret = url.strip_prefix("http://127.0.0.1:8404/login?secret=").expect("the URL has a secret");
        let cookie = guard.log_in(secret).expect("the secret is correct");
        let (cookie, attributes) = cookie.split_once("; ").expect("it has attributes");
        assert_eq!(attributes, "Path=/; HttpOnly; SameSite=Strict");
        let check = |cookie: &str| guard.check_login(&headers(&[("cookie", cookie)]));
        assert_eq!(check(&format!("other=1; {cookie}")), Ok(()));
        assert_eq!(check("varve-console-8404="), Err(Refusal::NoLogin));
        assert_eq!(check(&cookie.replace("8404", "8405")), Err(Refusal::NoLogin));
        assert_eq!(guard.check_login(&HeaderMap::new()), Err(Refusal::NoLogin));
        assert_eq!(Guard::for_everyone().expect("random numbers").check_login(&HeaderMap::new()), Ok(()));
    }

    #[test]
    fn forms_need_their_secret() {
        let guard = guard();
        assert!(guard.is_own_form(&guard.form_secret));
        assert!(!guard.is_own_form("") && !guard.is_own_form(&"0".repeat(2 * SECRET_BYTES)));
    }
}
