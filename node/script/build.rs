//! Sets `cfg(unoptimized)`, because no built-in `cfg` exposes the optimization level. See
//! `JSON_TIME` in `src/meter.rs`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(unoptimized)");
    if std::env::var("OPT_LEVEL").as_deref() == Ok("0") {
        println!("cargo::rustc-cfg=unoptimized");
    }
}
