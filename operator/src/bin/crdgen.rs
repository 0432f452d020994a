//! Generates the CustomResourceDefinitions from the structs in `crd.rs`. They are written to
//! `crds/`, and to the operator's chart because a chart cannot read files outside itself. Tests
//! check that all copies match.

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    match write_crds() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("crdgen: {error}; run it in a checkout that can be written");
            ExitCode::FAILURE
        }
    }
}

fn write_crds() -> Result<(), String> {
    let repo_root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (name, text) in kvasir_operator::crd::files().map_err(|error| error.to_string())? {
        for folder in ["crds", "charts/kvasir-operator/files"] {
            let folder = repo_root.join(folder);
            std::fs::create_dir_all(&folder)
                .and_then(|()| std::fs::write(folder.join(&name), &text))
                .map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}
