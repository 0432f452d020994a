//! How a command uses a key, as far as that is known before it runs.

use bytes::Bytes;
use kvasir_core::access::Rights;

/// One use of a valid key by a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyUse {
    pub database: u8,
    pub key: Bytes,
    /// If not, this use calls only [`Keyspace::put`](crate::Keyspace::put).
    pub needs_load: bool,
    pub may_write: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyAccess {
    needs_read_right: bool,
    pub needs_load: bool,
    pub may_write: bool,
    /// The key's database, if an argument names it.
    pub database: Option<u8>,
    /// The key's position, if it is not that of the argument.
    pub position: Option<usize>,
}

impl KeyAccess {
    pub const READ: Self = Self {
        needs_read_right: true,
        needs_load: true,
        may_write: false,
        database: None,
        position: None,
    };
    /// A write whose reply reveals stored data, so that it also needs the right to read.
    pub const READ_WRITE: Self = Self { may_write: true, ..Self::READ };
    /// A write that depends on the old value, but reveals at most its presence or length.
    pub const WRITE: Self = Self { needs_read_right: false, ..Self::READ_WRITE };
    /// A write that never looks at the old value.
    pub const OVERWRITE: Self = Self { needs_load: false, ..Self::WRITE };

    pub fn rights(self) -> Rights {
        let right_if = |is_needed, right| if is_needed { right } else { Rights::NONE };
        right_if(self.needs_read_right, Rights::READ) | right_if(self.may_write, Rights::WRITE)
    }
}
