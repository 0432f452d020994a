//! The admin port with an access file.

use kvasir_core::access::token::SecretHash;
use kvasir_core::access::{AccessRules, ClusterRole, User};

use super::*;

#[tokio::test]
async fn access_file_controls_viewing_and_operating() {
    let user = |name: &str, cluster| User {
        name: name.into(),
        tokens: vec![SecretHash::from_secret("s")],
        cluster,
        ..User::default()
    };
    let harness = |anonymous| {
        let users = [
            user("ops", ClusterRole::Operate),
            user("eye", ClusterRole::View),
            user("shop", ClusterRole::None),
        ];
        let rules = AccessRules::new(users, User { cluster: anonymous, ..User::default() });
        let access =
            Access::new(true, Some(rules), true).for_listener(Port::Admin, "127.0.0.1:9098");
        access.authenticator().replace_admin_token("t0ken");
        Harness::new(access)
    };
    let (closed, viewable) = (harness(ClusterRole::None), harness(ClusterRole::View));
    for (token, view_status, change_status) in [
        ("", 401, 401),
        ("kv1.shop.s", 403, 403),
        ("kv1.eye.s", 200, 403),
        ("kv1.ops.s", 200, 200),
        ("t0ken", 200, 200),
        ("kv1.ops.x", 403, 403),
    ] {
        assert_eq!(
            closed.request("GET", "/v1/status", token, "").await.status,
            view_status,
            "{token}"
        );
        assert_eq!(viewable.request("GET", "/v1/status", token, "").await.status, 200, "{token}");
        assert_eq!(closed.request("GET", "/livez", token, "").await.status, 200, "{token}");
        let put = closed.request(
            "PUT",
            "/v1/cluster/document",
            token,
            r#"{"parentHash":"a","document":{}}"#,
        );
        assert_eq!(put.await.status, change_status, "{token}, from loopback too");
        let secret = viewable.request("GET", "/v1/cluster/document", token, "").await.json();
        let secret = secret["document"]["tokenSecret"] == "s3cr3t";
        assert_eq!(secret, change_status == 200, "{token}");
    }
}
