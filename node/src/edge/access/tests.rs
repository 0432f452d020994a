//! The rules of a listener without an access file, and what guesses come to.

use super::*;

const HERE: &str = "127.0.0.1:9098";
const ALL: &str = "0.0.0.0:9098";

fn node(trusts_loopback: bool, token: &str) -> Access {
    let access = Access::new(trusts_loopback, None, false);
    access.proofs().replace_admin_token(token);
    access
}

fn ask(access: &Access, authorization: &[&str]) -> Result<Proof, Reason> {
    let mut headers = HeaderMap::new();
    for value in authorization {
        headers.append(AUTHORIZATION, value.parse().unwrap());
    }
    let known = access.may_operate(&headers, &Remote::at("10.0.0.1:7"), "/v1/operations");
    known.map(|known| known.proof).map_err(|refusal| refusal.reason)
}

#[test]
fn loopback_is_open_and_elsewhere_the_token_decides() {
    assert_eq!(ask(&node(true, "").on(Port::Admin, HERE), &[]), Ok(Proof::Loopback));
    let here = node(true, "secret").on(Port::Admin, "[::1]:1");
    assert_eq!(ask(&here, &["Bearer wrong"]), Ok(Proof::Loopback));
    let guarded = node(true, " secret\n").on(Port::Admin, ALL);
    assert_eq!(ask(&guarded, &[]), Err(Reason::TokenRequired));
    assert_eq!(ask(&guarded, &["Bearer secret"]), Ok(Proof::AdminToken));
    assert_eq!(ask(&guarded, &["bearer secret"]), Ok(Proof::AdminToken));
    for wrong in ["Bearer secre", "Bearer secret2", "Bearer ", "Bearer", "Basic secret", "secret"] {
        assert_eq!(ask(&guarded, &[wrong]), Err(Reason::TokenRefused), "{wrong}");
    }
    assert_eq!(ask(&guarded, &["Bearer secret", "Bearer secret"]), Err(Reason::TokenRefused));
}

#[test]
fn a_proxy_on_this_machine_opens_nothing_where_loopback_is_not_trusted() {
    let behind = node(false, "secret").on(Port::Http, HERE);
    assert_eq!(ask(&behind, &[]), Err(Reason::TokenRequired));
    assert_eq!(ask(&behind, &["Bearer wrong"]), Err(Reason::TokenRefused));
    assert_eq!(ask(&behind, &["Bearer secret"]), Ok(Proof::AdminToken));
}

#[test]
fn whoever_guesses_is_counted_and_slowed_down() {
    let closed = Access::new(true, Some(Rules::default()), false);
    closed.proofs().replace_admin_token("secret");
    for access in [node(true, "secret").on(Port::Admin, ALL), closed.on(Port::Admin, ALL)] {
        for _ in 0..failures::WRONG_MAX {
            assert_eq!(ask(&access, &["Bearer wrong"]), Err(Reason::TokenRefused));
        }
        assert_eq!(ask(&access, &["Bearer secret"]), Err(Reason::TooManyRefused));
        let counted = access.failures().count(Port::Admin, Reason::TokenRefused);
        assert_eq!(counted, u64::from(failures::WRONG_MAX));
    }
}

#[test]
fn a_token_is_replaced_and_revoked_for_all_listeners() {
    let access = node(true, "old").on(Port::Admin, ALL);
    let (other, proofs) = (access.on(Port::Http, ALL), access.proofs());
    assert!(!proofs.replace_admin_token("old\n"));
    assert_eq!(ask(&other, &["Bearer old"]), Ok(Proof::AdminToken));
    assert!(proofs.replace_admin_token("new\n"));
    assert_eq!(ask(&other, &["Bearer new"]), Ok(Proof::AdminToken));
    assert_eq!(ask(&other, &["Bearer old"]), Err(Reason::TokenRefused));
    assert!(proofs.replace_admin_token(" \n"));
    assert_eq!(ask(&other, &["Bearer new"]), Err(Reason::TokenRefused));
    let here = access.on(Port::Http, HERE);
    assert_eq!(ask(&here, &[]), Ok(Proof::Loopback), "another one, on loopback");
}

#[test]
fn without_a_configured_token_nothing_opens_it() {
    for token in ["", " \n"] {
        let closed = node(true, token).on(Port::Admin, ALL);
        assert_eq!(ask(&closed, &[]), Err(Reason::TokenRequired));
        assert_eq!(ask(&closed, &["Bearer "]), Err(Reason::TokenRefused));
    }
}

#[test]
fn the_status_identifies_the_access_file_in_effect() {
    use kvasir_core::admin_api::AccessStatus;

    assert_eq!(
        Proofs::new(None, false).status(),
        AccessStatus { anonymous: true, ..AccessStatus::default() }
    );
    let proofs = Proofs::new(Some(Rules::default()), false);
    for (text, anonymous) in
        [("users: {}", false), ("users: {anonymous: {grants: [{bucket: a, may: [read]}]}}", true)]
    {
        proofs.replace_rules(crate::config::parse_users("access.yaml".as_ref(), text).unwrap());
        let file = Some(AccessStatus::fingerprint(text));
        assert_eq!(proofs.status(), AccessStatus { file, anonymous, reload_failed: false });
    }
}
