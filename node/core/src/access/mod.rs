//! Access control: users, authentication and permissions.
//!
//! This module only evaluates rules against credentials and requested rights. Parsing the access
//! file and rejecting requests happen elsewhere.

pub mod token;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::BitOr;
use std::sync::Arc;

use subtle::{Choice, ConstantTimeEq};

use token::{SecretHash, Token};

const CERTIFICATE_USER_PREFIX: &str = "kvasir:user:";

/// A set of permissions on a bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    pub const NONE: Self = Self(0);
    /// Read and list keys.
    pub const READ: Self = Self(1);
    /// Write and delete keys.
    pub const WRITE: Self = Self(2);
    /// Change the bucket's settings.
    pub const ADMIN: Self = Self(4);
    pub const ALL: Self = Self(7);

    #[must_use]
    pub fn without(self, granted: Self) -> Self {
        Self(self.0 & !granted.0)
    }
}

impl BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Uses the access file's names, as in `read and write`.
impl fmt::Display for Rights {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [(Self::READ, "read"), (Self::WRITE, "write"), (Self::ADMIN, "admin")];
        let mut separator = "";
        for (_, name) in names.iter().filter(|(right, _)| self.0 & right.0 != 0) {
            write!(out, "{separator}{name}")?;
            separator = " and ";
        }
        Ok(())
    }
}

/// A user's permission on the cluster itself. Each role includes the ones before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterRole {
    #[default]
    None,
    /// Read the cluster's state.
    View,
    /// Change the cluster.
    Operate,
}

/// Rights on one bucket, or on all buckets with a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    name: Box<[u8]>,
    is_prefix: bool,
    rights: Rights,
}

impl Grant {
    /// `bucket` is an exact name, or a prefix followed by `*`.
    pub fn new(bucket: &str, rights: Rights) -> Self {
        let (name, is_prefix) = match bucket.strip_suffix('*') {
            Some(prefix) => (prefix, true),
            None => (bucket, false),
        };
        Self { name: name.as_bytes().into(), is_prefix, rights }
    }

    fn matches(&self, bucket: &[u8]) -> bool {
        if self.is_prefix { bucket.starts_with(&self.name) } else { *bucket == *self.name }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    /// The name used in tokens, certificates and logs.
    pub name: String,
    /// Hashes of the user's token secrets. Having several allows rotation.
    pub tokens: Vec<SecretHash>,
    /// Whether the user may authenticate with a client certificate.
    pub certificate: bool,
    /// The rights of all grants that match a bucket are combined.
    pub grants: Vec<Grant>,
    pub cluster: ClusterRole,
}

impl User {
    pub fn superuser(name: &str) -> Self {
        let grants = vec![Grant::new("*", Rights::ALL)];
        Self { name: name.to_owned(), grants, cluster: ClusterRole::Operate, ..Self::default() }
    }

    /// Whether the user may access any data. Cluster operators may, because they can read replicas.
    pub fn has_data_access(&self) -> bool {
        self.cluster == ClusterRole::Operate
            || self.grants.iter().any(|grant| grant.rights != Rights::NONE)
    }

    pub fn missing_rights(&self, bucket: &[u8], required: Rights) -> Rights {
        let matching = self.grants.iter().filter(|grant| grant.matches(bucket));
        required.without(matching.fold(Rights::NONE, |all, grant| all | grant.rights))
    }
}

#[derive(Debug, Clone, Default)]
pub struct AccessRules {
    users: BTreeMap<String, Arc<User>>,
    anonymous: Arc<User>,
    fingerprint: String,
}

impl AccessRules {
    /// `anonymous` applies to clients without credentials. The last user of a given name wins.
    pub fn new(users: impl IntoIterator<Item = User>, anonymous: User) -> Self {
        let users = users.into_iter().map(|user| (user.name.clone(), Arc::new(user)));
        Self { users: users.collect(), anonymous: Arc::new(anonymous), fingerprint: String::new() }
    }

    /// Records the fingerprint of the access file that these rules came from.
    #[must_use]
    pub fn with_fingerprint(self, fingerprint: String) -> Self {
        Self { fingerprint, ..self }
    }

    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    pub fn anonymous(&self) -> &Arc<User> {
        &self.anonymous
    }

    /// Authenticates a token. The constant-time comparison runs even for an unknown user.
    pub fn user_for_token(&self, token: Token<'_>) -> Option<&Arc<User>> {
        let presented = SecretHash::from_secret(token.secret);
        let user = self.users.get(token.user);
        let dummy = [SecretHash([0; 32])];
        let hashes = user.map_or(&dummy[..], |user| &user.tokens);
        let is_match =
            hashes.iter().fold(Choice::from(0), |any, hash| any | hash.0.ct_eq(&presented.0));
        user.filter(|_| is_match.into())
    }

    /// Returns the first user that is named in a certificate and may authenticate with one.
    pub fn user_for_certificate(&self, names: &[String]) -> Option<&Arc<User>> {
        let named = names
            .iter()
            .filter_map(|name| self.users.get(name.strip_prefix(CERTIFICATE_USER_PREFIX)?));
        named.into_iter().find(|user| user.certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> AccessRules {
        let shop = User {
            name: "shop".into(),
            tokens: vec![SecretHash::from_secret("old"), SecretHash::from_secret("new")],
            certificate: true,
            grants: vec![
                Grant::new("cart", Rights::READ | Rights::WRITE),
                Grant::new("log-*", Rights::READ),
                Grant::new("log-shop", Rights::WRITE),
            ],
            cluster: ClusterRole::None,
        };
        let ops = User { name: "ops".into(), cluster: ClusterRole::View, ..User::default() };
        AccessRules::new([shop, ops], User::default())
    }

    #[test]
    fn token_authenticates_only_its_own_user() {
        let rules = rules();
        let user_name =
            |text| rules.user_for_token(Token::parse(text).unwrap()).map(|user| &*user.name);
        assert_eq!(user_name("kv1.shop.old"), Some("shop"));
        assert_eq!(user_name("kv1.shop.new"), Some("shop"));
        for wrong in ["kv1.shop.ne", "kv1.ops.new", "kv1.nobody.new", "kv1.anonymous.new"] {
            assert_eq!(user_name(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn certificate_authenticates_only_users_that_allow_it() {
        let rules = rules();
        let user_name = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            rules.user_for_certificate(&names).map(|user| user.name.clone())
        };
        assert_eq!(user_name(&["kvasir:user:nobody", "kvasir:user:shop"]), Some("shop".into()));
        for names in [&["kvasir:user:ops"][..], &["shop"], &["kvasir:peer:shop"], &[]] {
            assert_eq!(user_name(names), None, "{names:?}");
        }
    }

    #[test]
    fn grants_combine_and_match_only_their_pattern() {
        let rules = rules();
        let shop = rules.user_for_token(Token { user: "shop", secret: "new" }).unwrap();
        for (bucket, missing) in [
            ("cart", Rights::ADMIN),
            ("carts", Rights::ALL),
            ("log-eu", Rights::WRITE | Rights::ADMIN),
            ("log-shop", Rights::ADMIN),
            ("log", Rights::ALL),
            ("", Rights::ALL),
        ] {
            assert_eq!(shop.missing_rights(bucket.as_bytes(), Rights::ALL), missing, "{bucket}");
        }
        assert_eq!(shop.missing_rights(b"cart", Rights::READ), Rights::NONE);
        assert_eq!(User::superuser("a").missing_rights(b"\xff", Rights::ALL), Rights::NONE);
        assert_eq!(rules.anonymous().missing_rights(b"cart", Rights::READ), Rights::READ);
        assert_eq!((Rights::READ | Rights::ADMIN).to_string(), "read and admin");
        assert!(ClusterRole::None < ClusterRole::View && ClusterRole::View < ClusterRole::Operate);
    }
}
