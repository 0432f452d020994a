//! Checks that the two Helm charts match the product and that helm and promtool accept them.
//!
//! `schema` and `metrics` need no tools. `render` and `live` need `helm` and `promtool` on the
//! path. `tests/run` provides both and runs these tests with `--ignored`.

mod live;
mod metrics;
#[cfg(target_os = "linux")]
mod release;
mod render;
mod schema;

use std::path::{Path, PathBuf};

fn charts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts")
}

fn read_text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
