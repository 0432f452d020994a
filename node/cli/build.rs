//! Passes the Cargo profile to `kvasir dev`, which warns when it is not optimized.

fn main() {
    let profile = std::env::var("PROFILE").unwrap_or_default();
    println!("cargo::rustc-env=KVASIR_PROFILE={profile}");
    println!("cargo::rerun-if-changed=build.rs");
}
