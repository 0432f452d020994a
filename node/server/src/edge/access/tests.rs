//! Tests of listeners without an access file, and of rate limiting.

use super::*;

const LOOPBACK: &str = "127.0.0.1:9098";
const ALL_INTERFACES: &str = "0.0.0.0:9098";

fn node(trusts_loopback: bool, token: &str) -> Access {
    let access = Access::new(trusts_loopback, None, false);
    access.authenticator().replace_admin_token(token);
    access
}

fn authorize(access: &Access, authorization: &[&str]) -> Result<AuthMethod, DenialReason> {
    let mut headers = HeaderMap::new();
    for value in authorization {
        headers.append(AUTHORIZATION, value.parse().unwrap());
    }
    let identity =
        access.authorize_operate(&headers, &RemoteClient::new("10.0.0.1:7"), "/v1/operations");
    identity.map(|identity| identity.method).map_err(|refusal| refusal.reason)
}

#[test]
fn loopback_is_open_and_elsewhere_the_token_decides() {
    assert_eq!(
        authorize(&node(true, "").for_listener(Port::Admin, LOOPBACK), &[]),
        Ok(AuthMethod::Loopback)
    );
    let loopback = node(true, "secret").for_listener(Port::Admin, "[::1]:1");
    assert_eq!(authorize(&loopback, &["Bearer wrong"]), Ok(AuthMethod::Loopback));
    let guarded = node(true, " secret\n").for_listener(Port::Admin, ALL_INTERFACES);
    assert_eq!(authorize(&guarded, &[]), Err(DenialReason::TokenRequired));
    assert_eq!(authorize(&guarded, &["Bearer secret"]), Ok(AuthMethod::AdminToken));
    assert_eq!(authorize(&guarded, &["bearer secret"]), Ok(AuthMethod::AdminToken));
    for wrong in ["Bearer secre", "Bearer secret2", "Bearer ", "Bearer", "Basic secret", "secret"] {
        assert_eq!(authorize(&guarded, &[wrong]), Err(DenialReason::TokenRefused), "{wrong}");
    }
    assert_eq!(
        authorize(&guarded, &["Bearer secret", "Bearer secret"]),
        Err(DenialReason::TokenRefused)
    );
}

#[test]
fn untrusted_loopback_requires_the_token() {
    let untrusted = node(false, "secret").for_listener(Port::Http, LOOPBACK);
    assert_eq!(authorize(&untrusted, &[]), Err(DenialReason::TokenRequired));
    assert_eq!(authorize(&untrusted, &["Bearer wrong"]), Err(DenialReason::TokenRefused));
    assert_eq!(authorize(&untrusted, &["Bearer secret"]), Ok(AuthMethod::AdminToken));
}

#[test]
fn token_guessing_is_counted_and_rate_limited() {
    let closed = Access::new(true, Some(AccessRules::default()), false);
    closed.authenticator().replace_admin_token("secret");
    for access in [
        node(true, "secret").for_listener(Port::Admin, ALL_INTERFACES),
        closed.for_listener(Port::Admin, ALL_INTERFACES),
    ] {
        for _ in 0..failures::MAX_INVALID_TOKENS {
            assert_eq!(authorize(&access, &["Bearer wrong"]), Err(DenialReason::TokenRefused));
        }
        assert_eq!(authorize(&access, &["Bearer secret"]), Err(DenialReason::TooManyRefused));
        let counted = access.failures().count(Port::Admin, DenialReason::TokenRefused);
        assert_eq!(counted, u64::from(failures::MAX_INVALID_TOKENS));
    }
}

#[test]
fn admin_token_is_replaced_and_revoked_on_all_listeners() {
    let access = node(true, "old").for_listener(Port::Admin, ALL_INTERFACES);
    let (other, authenticator) =
        (access.for_listener(Port::Http, ALL_INTERFACES), access.authenticator());
    assert!(!authenticator.replace_admin_token("old\n"));
    assert_eq!(authorize(&other, &["Bearer old"]), Ok(AuthMethod::AdminToken));
    assert!(authenticator.replace_admin_token("new\n"));
    assert_eq!(authorize(&other, &["Bearer new"]), Ok(AuthMethod::AdminToken));
    assert_eq!(authorize(&other, &["Bearer old"]), Err(DenialReason::TokenRefused));
    assert!(authenticator.replace_admin_token(" \n"));
    assert_eq!(authorize(&other, &["Bearer new"]), Err(DenialReason::TokenRefused));
    let loopback = access.for_listener(Port::Http, LOOPBACK);
    assert_eq!(
        authorize(&loopback, &[]),
        Ok(AuthMethod::Loopback),
        "a loopback listener needs no token"
    );
}

#[test]
fn missing_admin_token_rejects_all_remote_callers() {
    for token in ["", " \n"] {
        let closed = node(true, token).for_listener(Port::Admin, ALL_INTERFACES);
        assert_eq!(authorize(&closed, &[]), Err(DenialReason::TokenRequired));
        assert_eq!(authorize(&closed, &["Bearer "]), Err(DenialReason::TokenRefused));
    }
}

#[test]
fn status_identifies_the_access_file_in_effect() {
    use kvasir_admin_api::AccessStatus;

    assert_eq!(
        Authenticator::new(None, false).status(),
        AccessStatus { anonymous: true, ..AccessStatus::default() }
    );
    let authenticator = Authenticator::new(Some(AccessRules::default()), false);
    for (text, anonymous) in
        [("users: {}", false), ("users: {anonymous: {grants: [{bucket: a, may: [read]}]}}", true)]
    {
        authenticator
            .replace_rules(crate::config::parse_users("access.yaml".as_ref(), text).unwrap());
        let file = Some(AccessStatus::fingerprint(text));
        assert_eq!(authenticator.status(), AccessStatus { file, anonymous, reload_failed: false });
    }
}
