//! Authorization of data access through the admin port.
//!
//! That port may be reachable from networks where the client port is not, and may lack its TLS. So
//! a caller must pass the checks here in addition to those of the client port. The grants of
//! `anonymous` or of an application's token apply on the admin port only if the entry has a
//! `cluster` permission.

use std::sync::Arc;

use hyper::HeaderMap;
use kvasir_admin_api::{Denial, Whoami};
use kvasir_core::access::{ClusterRole, Rights, User};

use super::refusal::{AccessDenied, DenialReason};
use super::{Access, AccessRequest, authentication, credentials, cross_site, permission_denied};
use crate::remote::{AuthMethod, Authentication, RemoteClient};

impl Access {
    /// Checks that the caller may use the data routes. `tls_required` is the client port's setting.
    pub fn authorize_data(
        &self,
        (headers, remote): (&HeaderMap, &RemoteClient),
        route: &'static str,
        tls_required: bool,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        let identity = self.caller(headers, remote).and_then(|identity| {
            self.admit_to_data(&identity, (headers, remote), tls_required).map(|()| identity)
        });
        identity.inspect_err(|denial| {
            self.record_denial(
                denial,
                (credentials(headers), remote),
                AccessRequest::for_route(route),
            )
        })
    }

    /// Returns the caller's permissions on the admin port and on `bucket`. An invalid token is an
    /// error, and counts as a failed attempt.
    pub fn whoami(
        &self,
        (headers, remote): (&HeaderMap, &RemoteClient),
        (route, bucket): (&'static str, Option<&[u8]>),
        tls_required: bool,
    ) -> Result<Whoami, AccessDenied> {
        let identity = self.caller(headers, remote).inspect_err(|denial| {
            self.record_denial(
                denial,
                (credentials(headers), remote),
                AccessRequest::for_route(route),
            )
        })?;
        let denial = self.admit_to_data(&identity, (headers, remote), tls_required).err();
        let may = |rights| {
            denial.is_none()
                && bucket.is_some_and(|bucket| {
                    identity.user.missing_rights(bucket, rights) == Rights::NONE
                })
        };
        let cluster = identity.user.cluster;
        Ok(Whoami {
            user: identity.user.name.clone(),
            proof: identity.method.name().to_owned(),
            may_view: self.is_open()
                || cluster.max(self.authenticator().anonymous().cluster) >= ClusterRole::View,
            may_operate: cluster == ClusterRole::Operate,
            may_read: may(Rights::READ),
            may_write: may(Rights::WRITE),
            data_refused: denial.map(|AccessDenied { reason, detail, hint, .. }| Denial {
                code: reason.name().to_owned(),
                detail,
                hint,
            }),
        })
    }

    /// Authenticates the caller. No credentials mean `anonymous`, and an invalid token is rejected.
    fn caller(
        &self,
        headers: &HeaderMap,
        remote: &RemoteClient,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        if !self.is_open() {
            let identity = self.authenticate(credentials(headers), remote)?;
            let is_invalid = matches!(identity.method, AuthMethod::Unknown | AuthMethod::Throttled);
            return if is_invalid {
                Err(permission_denied(&identity, "a valid token"))
            } else {
                Ok(identity)
            };
        }
        match self.check_admin_token(headers, remote) {
            Err(_) if credentials(headers).and_then(authentication::bearer).is_none() => {
                let user = Arc::new(User { name: "anonymous".to_owned(), ..User::default() });
                Ok(Arc::new(Authentication {
                    user,
                    method: AuthMethod::Anonymous,
                    credential: None,
                    rules_version: 0,
                }))
            }
            identity => identity,
        }
    }

    fn admit_to_data(
        &self,
        identity: &Authentication,
        (headers, remote): (&HeaderMap, &RemoteClient),
        tls_required: bool,
    ) -> Result<(), AccessDenied> {
        let has_credentials =
            !matches!(identity.method, AuthMethod::Anonymous | AuthMethod::Loopback);
        // A caller that may operate the cluster needs no credentials, as it can read replicas
        // anyway.
        if !has_credentials && identity.user.cluster < ClusterRole::Operate {
            let hint = match self.is_open() {
                true => "use the token from admin.token_file",
                false => "use the admin token, or that of a user with `cluster: view`",
            };
            let detail = "reaching data through the admin port needs a token";
            return Err(AccessDenied::new(DenialReason::TokenRequired, detail, hint));
        }
        if identity.user.cluster < ClusterRole::View {
            let detail =
                format!("{} may not reach data through the admin port", identity.user.name);
            let hint = "give this user `cluster: view` in the access file, or use the admin token";
            return Err(AccessDenied::new(DenialReason::NotAllowed, detail, hint));
        }
        if tls_required && !remote.is_encrypted() && !remote.is_loopback() {
            let detail =
                "tls.http is `require`, so data is not sent in plaintext to other machines";
            return Err(AccessDenied::new(
                DenialReason::NotAllowed,
                detail,
                "connect with https://",
            ));
        }
        cross_site::check_data(headers, has_credentials)
    }
}
