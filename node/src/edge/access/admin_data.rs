//! Who may reach data through the admin port.
//!
//! That port may be reachable from where the client port is not, and may lack its TLS. So what the
//! client port allows is not enough: a caller must also pass the checks here. No grant of `anonymous`
//! and no application's token counts on the admin port unless its entry has a `cluster` permission.

use std::sync::Arc;

use hyper::HeaderMap;
use kvasir_core::access::{Cluster, Rights, User};
use kvasir_core::admin_api::{Denial, Whoami};

use super::refusal::{Reason, Refusal};
use super::{Access, Wish, authentication, cross_site, lacking, shown};
use crate::remote::{Known, Proof, Remote};

impl Access {
    /// Whether the caller may use the data routes. `tls_required` is the rule of the client port.
    ///
    /// # Errors
    /// See [`Reason`].
    pub fn may_reach_data(
        &self,
        (headers, remote): (&HeaderMap, &Remote),
        route: &'static str,
        tls_required: bool,
    ) -> Result<Arc<Known>, Refusal> {
        let known = self.caller(headers, remote).and_then(|known| {
            self.admit_to_data(&known, (headers, remote), tls_required).map(|()| known)
        });
        known.inspect_err(|why| self.tell(why, (shown(headers), remote), Wish::of_route(route)))
    }

    /// What the caller may do on the admin port, and with `bucket`.
    ///
    /// # Errors
    /// The token is invalid, which counts as a failed attempt like any other.
    pub fn whoami(
        &self,
        (headers, remote): (&HeaderMap, &Remote),
        (route, bucket): (&'static str, Option<&[u8]>),
        tls_required: bool,
    ) -> Result<Whoami, Refusal> {
        let known = self
            .caller(headers, remote)
            .inspect_err(|why| self.tell(why, (shown(headers), remote), Wish::of_route(route)))?;
        let refused = self.admit_to_data(&known, (headers, remote), tls_required).err();
        let may = |rights| {
            refused.is_none()
                && bucket.is_some_and(|bucket| known.user.lacks(bucket, rights) == Rights::NONE)
        };
        let cluster = known.user.cluster;
        Ok(Whoami {
            user: known.user.name.clone(),
            proof: known.proof.name().to_owned(),
            may_view: self.is_open()
                || cluster.max(self.proofs().anonymous().cluster) >= Cluster::View,
            may_operate: cluster == Cluster::Operate,
            may_read: may(Rights::READ),
            may_write: may(Rights::WRITE),
            data_refused: refused.map(|Refusal { reason, detail, hint, .. }| Denial {
                code: reason.name().to_owned(),
                detail,
                hint,
            }),
        })
    }

    /// Who asks. A caller without credentials is `anonymous`; one with an invalid token is refused.
    fn caller(&self, headers: &HeaderMap, remote: &Remote) -> Result<Arc<Known>, Refusal> {
        if !self.is_open() {
            let known = self.who(shown(headers), remote)?;
            let is_invalid = matches!(known.proof, Proof::Unknown | Proof::Unseen);
            return if is_invalid { Err(lacking(&known, "a valid token")) } else { Ok(known) };
        }
        match self.guarded(headers, remote) {
            Err(_) if shown(headers).and_then(authentication::bearer).is_none() => {
                let user = Arc::new(User { name: "anonymous".to_owned(), ..User::default() });
                Ok(Arc::new(Known { user, proof: Proof::Nothing, shown: None, rules: 0 }))
            }
            known => known,
        }
    }

    fn admit_to_data(
        &self,
        known: &Known,
        (headers, remote): (&HeaderMap, &Remote),
        tls_required: bool,
    ) -> Result<(), Refusal> {
        let has_credentials = !matches!(known.proof, Proof::Nothing | Proof::Loopback);
        // Without credentials, only where the same caller can read replicas.
        if !has_credentials && known.user.cluster < Cluster::Operate {
            let hint = match self.is_open() {
                true => "use the token from admin.token_file",
                false => "use the admin token, or that of a user with `cluster: view`",
            };
            let detail = "reaching data through the admin port needs a token";
            return Err(Refusal::new(Reason::TokenRequired, detail, hint));
        }
        if known.user.cluster < Cluster::View {
            let detail = format!("{} may not reach data through the admin port", known.user.name);
            let hint = "give this user `cluster: view` in the access file, or use the admin token";
            return Err(Refusal::new(Reason::NotAllowed, detail, hint));
        }
        if tls_required && !remote.is_encrypted() && !remote.is_here() {
            let detail =
                "tls.http is `require`, so data is not sent in plaintext to other machines";
            return Err(Refusal::new(Reason::NotAllowed, detail, "connect with https://"));
        }
        cross_site::check_data(headers, has_credentials)
    }
}
