//! Access control: users, authentication and permissions.
//!
//! Pure: rules, what somebody showed and what they want go in, a verdict comes out. Where the rules are written down and
//! how a port says no is told elsewhere.

pub mod token;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::BitOr;
use std::sync::Arc;

use subtle::{Choice, ConstantTimeEq};

use token::{SecretHash, Token};

/// What the name of a user in a certificate begins with.
const CERTIFIED: &str = "kvasir:user:";

/// What may be done with the keys of a bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    /// Nothing.
    pub const NONE: Self = Self(0);
    /// Reading keys, and listing them.
    pub const READ: Self = Self(1);
    /// Writing and deleting them.
    pub const WRITE: Self = Self(2);
    /// Changing the settings of the bucket.
    pub const ADMIN: Self = Self(4);
    /// Everything.
    pub const ALL: Self = Self(7);

    /// What is among these and not among `held`.
    #[must_use]
    pub fn without(self, held: Self) -> Self {
        Self(self.0 & !held.0)
    }
}

impl BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// As the access file names them: `read and write`.
impl fmt::Display for Rights {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [(Self::READ, "read"), (Self::WRITE, "write"), (Self::ADMIN, "admin")];
        let mut between = "";
        for (_, name) in names.iter().filter(|(right, _)| self.0 & right.0 != 0) {
            write!(out, "{between}{name}")?;
            between = " and ";
        }
        Ok(())
    }
}

/// What may be done with the cluster. Each holds what stands before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cluster {
    /// Nothing.
    #[default]
    None,
    /// Reading its state.
    View,
    /// Changing it.
    Operate,
}

/// What a user may do with some buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    name: Box<[u8]>,
    /// All buckets that begin with the name.
    is_prefix: bool,
    may: Rights,
}

impl Grant {
    /// For the bucket of this name, or all that begin with what stands before a `*` at its end.
    pub fn new(bucket: &str, may: Rights) -> Self {
        let (name, is_prefix) = match bucket.strip_suffix('*') {
            Some(beginning) => (beginning, true),
            None => (bucket, false),
        };
        Self { name: name.as_bytes().into(), is_prefix, may }
    }

    fn fits(&self, bucket: &[u8]) -> bool {
        if self.is_prefix { bucket.starts_with(&self.name) } else { *bucket == *self.name }
    }
}

/// Somebody who may do something.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    /// By which tokens, certificates and logs name it.
    pub name: String,
    /// Hashes of the secrets of its tokens: several, so that one can be replaced.
    pub tokens: Vec<SecretHash>,
    /// Whether a certificate with its name proves who it is.
    pub certificate: bool,
    /// What it may do with buckets; of several that fit all count.
    pub grants: Vec<Grant>,
    /// What it may do with the cluster.
    pub cluster: Cluster,
}

impl User {
    /// One with every right.
    pub fn almighty(name: &str) -> Self {
        let grants = vec![Grant::new("*", Rights::ALL)];
        Self { name: name.to_owned(), grants, cluster: Cluster::Operate, ..Self::default() }
    }

    /// Whether it has any permission on any data. Operating the cluster includes reading replicas.
    pub fn reaches_data(&self) -> bool {
        self.cluster == Cluster::Operate
            || self.grants.iter().any(|grant| grant.may != Rights::NONE)
    }

    /// Which of the wanted rights it does not have in a bucket.
    pub fn lacks(&self, bucket: &[u8], wanted: Rights) -> Rights {
        let fitting = self.grants.iter().filter(|grant| grant.fits(bucket));
        wanted.without(fitting.fold(Rights::NONE, |all, grant| all | grant.may))
    }
}

/// All users.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    users: BTreeMap<String, Arc<User>>,
    anonymous: Arc<User>,
    fingerprint: String,
}

impl Rules {
    /// `anonymous` is whoever shows nothing. Of two users with one name the later one counts.
    pub fn new(users: impl IntoIterator<Item = User>, anonymous: User) -> Self {
        let users = users.into_iter().map(|user| (user.name.clone(), Arc::new(user)));
        Self { users: users.collect(), anonymous: Arc::new(anonymous), fingerprint: String::new() }
    }

    /// Records which file these rules came from.
    #[must_use]
    pub fn with_fingerprint(self, fingerprint: String) -> Self {
        Self { fingerprint, ..self }
    }

    /// The fingerprint of their file.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Whoever shows nothing.
    pub fn anonymous(&self) -> &Arc<User> {
        &self.anonymous
    }

    /// Whose token this is. It takes as long where there is no such user.
    pub fn of_token(&self, token: Token<'_>) -> Option<&Arc<User>> {
        let shown = SecretHash::of(token.secret);
        let user = self.users.get(token.user);
        let nobody = [SecretHash([0; 32])];
        let held = user.map_or(&nobody[..], |user| &user.tokens);
        let is_held = held.iter().fold(Choice::from(0), |any, one| any | one.0.ct_eq(&shown.0));
        user.filter(|_| is_held.into())
    }

    /// The first user whom one of these names of a certificate proves.
    pub fn of_certificate(&self, names: &[String]) -> Option<&Arc<User>> {
        let named = names.iter().filter_map(|name| self.users.get(name.strip_prefix(CERTIFIED)?));
        named.into_iter().find(|user| user.certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> Rules {
        let shop = User {
            name: "shop".into(),
            tokens: vec![SecretHash::of("old"), SecretHash::of("new")],
            certificate: true,
            grants: vec![
                Grant::new("cart", Rights::READ | Rights::WRITE),
                Grant::new("log-*", Rights::READ),
                Grant::new("log-shop", Rights::WRITE),
            ],
            cluster: Cluster::None,
        };
        let ops = User { name: "ops".into(), cluster: Cluster::View, ..User::default() };
        Rules::new([shop, ops], User::default())
    }

    #[test]
    fn a_token_proves_its_own_user_and_no_other() {
        let rules = rules();
        let whose = |text| rules.of_token(Token::read(text).unwrap()).map(|user| &*user.name);
        assert_eq!(whose("kv1.shop.old"), Some("shop"));
        assert_eq!(whose("kv1.shop.new"), Some("shop"));
        for wrong in ["kv1.shop.ne", "kv1.ops.new", "kv1.nobody.new", "kv1.anonymous.new"] {
            assert_eq!(whose(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_certificate_proves_whom_the_rules_let_it() {
        let rules = rules();
        let whose = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            rules.of_certificate(&names).map(|user| user.name.clone())
        };
        assert_eq!(whose(&["kvasir:user:nobody", "kvasir:user:shop"]), Some("shop".into()));
        for names in [&["kvasir:user:ops"][..], &["shop"], &["kvasir:peer:shop"], &[]] {
            assert_eq!(whose(names), None, "{names:?}");
        }
    }

    #[test]
    fn grants_add_up_and_end_where_they_say() {
        let rules = rules();
        let shop = rules.of_token(Token { user: "shop", secret: "new" }).unwrap();
        for (bucket, missing) in [
            ("cart", Rights::ADMIN),
            ("carts", Rights::ALL),
            ("log-eu", Rights::WRITE | Rights::ADMIN),
            ("log-shop", Rights::ADMIN),
            ("log", Rights::ALL),
            ("", Rights::ALL),
        ] {
            assert_eq!(shop.lacks(bucket.as_bytes(), Rights::ALL), missing, "{bucket}");
        }
        assert_eq!(shop.lacks(b"cart", Rights::READ), Rights::NONE);
        assert_eq!(User::almighty("a").lacks(b"\xff", Rights::ALL), Rights::NONE);
        assert_eq!(rules.anonymous().lacks(b"cart", Rights::READ), Rights::READ);
        assert_eq!((Rights::READ | Rights::ADMIN).to_string(), "read and admin");
        assert!(Cluster::None < Cluster::View && Cluster::View < Cluster::Operate);
    }
}
