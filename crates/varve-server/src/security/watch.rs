//! Reloads certificates that change on the disk, and warns before they expire.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval};
use varve_env::{Env, ReportedError};
use varve_tls::cert::Description;
use varve_tls::{ServerTls, TlsError};

use super::PeerRule;

/// How often a warning about a certificate is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// The log warns about a revocation list that expires within this time.
const CRL_WARNING_TIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Reloads the files when they have changed: checks them periodically, and on request. If one of them is invalid, all
/// former ones stay in use.
pub(super) async fn certificates(
    env: Env,
    tls: ServerTls,
    peers: PeerRule,
    check_interval: Duration,
    reload_requested: Arc<Notify>,
) {
    let mut ticks = interval(check_interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reported = ReportedError::default();
    let mut warned_at = None;
    warn_about_foreign_certificate(&tls);
    loop {
        let is_requested = tokio::select! {
            biased;
            () = reload_requested.notified() => true,
            _ = ticks.tick() => false,
        };
        let reloaded_tls = tls.clone();
        let rule = peers.clone();
        match env.blocking.run(move || reload_if_changed(&reloaded_tls, &rule)).await {
            Ok(false) => reported = ReportedError::default(),
            Ok(true) => {
                (reported, warned_at) = (ReportedError::default(), None);
                tracing::info!("certificates were reloaded");
                warn_about_foreign_certificate(&tls);
            }
            Err(error) => {
                let error = error.to_string();
                if reported.is_due(&error, is_requested) {
                    tracing::error!(
                        error,
                        "certificates have changed, but are invalid: all former files stay in use, including the revocation list"
                    );
                }
            }
        }
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(env.clock.now_unix_ms().unsigned_abs());
        if is_warning_due(warned_at, now) {
            warned_at = Some(now);
            for (file, certificate) in [tls.server_certificate(), tls.peer_certificate()] {
                warn_about(&file, &certificate, now);
            }
            let [(client_ca_file, client_cas), (node_ca_file, node_cas)] = tls.authorities();
            for authority in &client_cas {
                warn_about(&client_ca_file, authority, now);
            }
            if node_ca_file != client_ca_file {
                for authority in &node_cas {
                    warn_about(&node_ca_file, authority, now);
                }
            }
            warn_about_revocations(&tls, now);
        }
    }
}

/// Whether the warnings about certificates are due. They are due at once if the clock was set back since the last ones:
/// it may have been years ahead when the node started.
fn is_warning_due(warned_at: Option<SystemTime>, now: SystemTime) -> bool {
    let is_recent = |at| now.duration_since(at).is_ok_and(|since| since < WARN_INTERVAL);
    !warned_at.is_some_and(is_recent)
}

/// Reloads the files if any of them has changed, and returns whether this was the case. A certificate that other nodes
/// would reject is an error: with it, this node would lose its connections to them, one after the other.
fn reload_if_changed(tls: &ServerTls, peers: &PeerRule) -> Result<bool, TlsError> {
    tls.reload_if_changed(|certificate| peers.check_renewed(certificate))
}

/// When this node's certificates, authorities and revocation list expire, by use, in seconds since 1970. If a file has
/// several, the first one to expire counts.
pub(crate) fn expiry_times(tls: &ServerTls) -> Vec<(&'static str, i64)> {
    let end = |certificate: &Vec<u8>| {
        let description = Description::of(certificate, SystemTime::UNIX_EPOCH).ok()?;
        Some(description.not_after.unix_timestamp())
    };
    let first = |certificates: &[Vec<u8>]| certificates.iter().filter_map(end).min();
    let [(_, client_cas), (_, node_cas)] = tls.authorities();
    let ends = [
        ("server", end(&tls.server_certificate().1)),
        ("peer", end(&tls.peer_certificate().1)),
        ("server-ca", first(&client_cas)),
        ("peer-ca", first(&node_cas)),
        ("crl", tls.crl_expiry().map(|(_, end)| end)),
    ];
    ends.into_iter().filter_map(|(usage, end)| Some((usage, end?))).collect()
}

/// Warns that no server can join because of this one's certificate. For a single server, such a certificate is valid.
fn warn_about_foreign_certificate(tls: &ServerTls) {
    if tls.has_foreign_server_certificate() {
        let (file, _) = tls.server_certificate();
        tracing::warn!(
            file = %file.display(),
            "no server can join through this one: the certificate in server-tls-cert-file is not from a CA in server-tls-ca-file; before you add a server, replace it with one from that CA"
        );
    }
}

/// Warns that a revocation list has expired, or will soon.
fn warn_about_revocations(tls: &ServerTls, now: SystemTime) {
    let Some((file, end)) = tls.crl_expiry() else { return };
    let now = now.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let left = end.saturating_sub(i64::try_from(now).unwrap_or(i64::MAX));
    if left < CRL_WARNING_TIME.as_secs().cast_signed() {
        let file = file.display();
        let hours_left = left / 3600;
        tracing::warn!(%file, hours_left, "renew the revocation list: once it has expired, all certificates of its CA are rejected");
    }
}

fn warn_about(file: &Path, certificate: &[u8], now: SystemTime) {
    let Ok(description) = Description::of(certificate, now) else { return };
    for finding in description.findings {
        tracing::warn!(file = %file.display(), not_after = %description.not_after, %finding, "replace this certificate");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use varve_tls::cert::testing::{NEW, TestPki};
    use varve_tls::{ServerTlsSettings, TlsFiles, TlsVersion};

    use super::*;

    #[test]
    fn warnings_are_repeated_after_a_day_or_when_the_clock_is_set_back() {
        let now = SystemTime::UNIX_EPOCH + 1000 * WARN_INTERVAL;
        let second = Duration::from_secs(1);
        assert!(is_warning_due(None, now));
        assert!(!is_warning_due(Some(now), now));
        assert!(!is_warning_due(Some(now), now + WARN_INTERVAL - second));
        assert!(is_warning_due(Some(now), now + WARN_INTERVAL));
        assert!(is_warning_due(Some(now + 365 * WARN_INTERVAL), now));
    }

    #[test]
    fn certificate_that_other_nodes_would_reject_is_not_used() {
        let pki = TestPki::new("authority");
        let own = pki.issue_node("varve", "node-1", &[], NEW);
        let files = TlsFiles { cert: own.certificate.clone(), key: own.key.clone(), ca: pki.ca() };
        let server = files.clone();
        let peer = files;
        let min_version = TlsVersion::default();
        let tls = ServerTls::open(ServerTlsSettings { server, peer, crl: None, min_version }).unwrap();
        let (_, before) = tls.peer_certificate();
        let peers = PeerRule::of(&before, "node-1").unwrap();
        let others = [
            (pki.issue_node("varve", "node-2", &[], NEW), "it belongs to node node-2"),
            (pki.issue_node("elsewhere", "node-1", &[], NEW), "the same cluster"),
            (pki.issue_client("root", NEW), "it names no node"),
        ];
        for (other, expected) in &others {
            fs::copy(&other.certificate, &own.certificate).unwrap();
            fs::copy(&other.key, &own.key).unwrap();
            let refused = reload_if_changed(&tls, &peers).unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
            assert_eq!(tls.peer_certificate().1, before);
        }
        pki.issue_node("varve", "node-1", &[], NEW);
        assert!(reload_if_changed(&tls, &peers).unwrap());
        assert_ne!(tls.peer_certificate().1, before);
    }
}
