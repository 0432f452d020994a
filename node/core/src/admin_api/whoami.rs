//! `GET /v1/whoami`: who the caller is, and what it may do on the admin port.

use serde::{Deserialize, Serialize};

/// Response of `GET /v1/whoami`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Whoami {
    pub user: String,
    /// `nothing`, `loopback`, `token`, `certificate` or `admin_token`.
    pub proof: String,
    /// Whether it may call the open routes.
    pub may_view: bool,
    /// Whether it may call the token routes.
    pub may_operate: bool,
    /// Why it may not call the data routes; absent if it may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_refused: Option<Denial>,
    /// Whether the data routes let it read the bucket in the query; false if there is none.
    pub may_read: bool,
    /// The same for writing.
    pub may_write: bool,
}

/// The `code`, `detail` and `hint` of the error that a request would get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denial {
    pub code: String,
    pub detail: String,
    pub hint: String,
}
