//! `GET /v1/whoami`: the caller's identity and permissions on the admin port.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Whoami {
    pub user: String,
    /// How the caller authenticated: `nothing`, `loopback`, `token`, `certificate` or
    /// `admin_token`.
    pub proof: String,
    /// Whether the caller may use routes with `RouteAccess::Open`.
    pub may_view: bool,
    /// Whether the caller may use routes with `RouteAccess::Token`.
    pub may_operate: bool,
    /// Why the caller may not use routes with `RouteAccess::Data`; absent if it may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_refused: Option<Denial>,
    /// Whether the caller may read the bucket in `?bucket=`. False if none was given.
    pub may_read: bool,
    /// Whether the caller may write to the bucket in `?bucket=`.
    pub may_write: bool,
}

/// The `code`, `detail` and `hint` of the error that a request would get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denial {
    pub code: String,
    pub detail: String,
    pub hint: String,
}
