//! Checks that the Dockerfiles build the same images that the tests run: one binary, a non-root
//! user and nothing else. buildah is given the prebuilt static binary in place of the build stage,
//! because a machine without Docker has no compiler image.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use kvasir_tests::kube::{command, repo_root};
use serde_json::Value;

/// The properties of an image that do not depend on the tool that built it.
#[derive(Debug, PartialEq)]
struct ImageContents {
    user: Value,
    entrypoint: Value,
    command: Value,
    environment: Value,
    files: BTreeMap<PathBuf, Vec<u8>>,
}

fn run(program: &str, arguments: &[&str]) {
    let output = command(program, arguments, "");
    assert!(output.ok, "{program} {}: {}{}", arguments.join(" "), output.out, output.err);
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// Unpacks an OCI archive and its one layer.
fn unpack_image(archive: &Path, dir: &Path) -> ImageContents {
    let (blobs, root) = (dir.join("blobs"), dir.join("root"));
    for folder in [&blobs, &root] {
        fs::create_dir_all(folder).expect("a folder");
    }
    run("tar", &["-xf", path_str(archive), "-C", path_str(&blobs)]);
    let json = |path: PathBuf| -> Value {
        serde_json::from_slice(&fs::read(&path).expect("it is there")).expect("JSON")
    };
    let blob = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().expect("a digest");
        blobs.join("blobs").join(digest.replace(':', "/"))
    };
    let manifest = json(blob(&json(blobs.join("index.json"))["manifests"][0]));
    let layers = manifest["layers"].as_array().expect("layers");
    for layer in layers {
        run("tar", &["-xf", path_str(&blob(layer)), "-C", path_str(&root)]);
    }
    let config = &json(blob(&manifest["config"]))["config"];
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(&root).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = path.strip_prefix(&root).expect("inside").to_path_buf();
        files.insert(name, fs::read(&path).expect("a file and no folder"));
    }
    ImageContents {
        user: config["User"].clone(),
        entrypoint: config["Entrypoint"].clone(),
        command: config["Cmd"].clone(),
        environment: config["Env"].clone(),
        files,
    }
}

fn assert_dockerfile_matches(dockerfile: &str, binary: &str) {
    let images = std::env::var("KVASIR_KUBE_IMAGES");
    let images = PathBuf::from(images.expect("KVASIR_KUBE_IMAGES is set by tests/run kube"));
    let dir = tempfile::tempdir().expect("a temporary directory");
    let temp_path = |name: &str| dir.path().join(name);
    fs::create_dir(temp_path("build")).expect("a folder");
    fs::copy(images.join(binary), temp_path("build").join(binary))
        .expect("the static binary is there");
    let (root, state) = (temp_path("storage"), temp_path("state"));
    let storage =
        ["--storage-driver", "vfs", "--root", path_str(&root), "--runroot", path_str(&state)];
    let name = format!("localhost/{binary}:dev");
    let context = format!("build={}", path_str(&temp_path("build")));
    let file = repo_root().join(dockerfile);
    // Use an empty build context, to prove that only the binary is needed.
    fs::create_dir(temp_path("empty")).expect("a folder");
    let (file, empty) = (path_str(&file).to_string(), temp_path("empty"));
    let build = ["build", "--isolation", "chroot", "--build-context", &context, "-f", &file];
    run("buildah", &[&storage[..], &build, &["-t", &name, path_str(&empty)]].concat());
    let archive = temp_path("docker.tar");
    let destination = format!("oci-archive:{}", path_str(&archive));
    run("buildah", &[&storage[..], &["push", &name, &destination]].concat());

    let built = unpack_image(&archive, &temp_path("built"));
    let under_test = unpack_image(&images.join(format!("{binary}.tar")), &temp_path("written"));
    assert_eq!(under_test.files.len(), 1, "{:?}", under_test.files.keys());
    assert!(built == under_test, "{dockerfile} makes another image than tests/kube/images");
    assert_eq!(built.user, "65532:65532");
    assert_eq!(built.environment, serde_json::json!(["PATH=/"]), "so exec needs no path");
    assert_eq!(built.entrypoint, serde_json::json!([format!("/{binary}")]));
}

#[test]
#[ignore = "needs the static binaries and buildah: tests/run kube"]
fn node_dockerfile_builds_the_image_under_test() {
    assert_dockerfile_matches("node/Dockerfile", "kvasir");
}

#[test]
#[ignore = "needs the static binaries and buildah: tests/run kube"]
fn operator_dockerfile_builds_the_image_under_test() {
    assert_dockerfile_matches("operator/Dockerfile", "kvasir-operator");
}
