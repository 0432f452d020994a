//! Finds the files that earlier versions wrote in a form that is slower to read, so that an idle
//! store rewrites them. The stores in `tests/fixture` hold each earlier format.

use std::collections::BTreeSet;

use crate::levels::Levels;
use crate::table::TableId;

/// Returns the level and ID of a table outside `except` that has no bucket filter, as before 0.7.
/// Listing one bucket reads all of such a table.
pub(crate) fn outdated_table(
    levels: &Levels,
    except: &BTreeSet<TableId>,
) -> Option<(usize, TableId)> {
    levels.find_where(except, |file| !file.table().has_bucket_filter())
}
