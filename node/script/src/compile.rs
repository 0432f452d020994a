//! Compiles the source of a script to bytecode.

use mlua::chunk::Compiler;

use crate::checkpoints;

/// The maximum size of a script's source. Compiling cannot be interrupted, so this bounds its time.
pub const SOURCE_MAX_BYTES: usize = 64 * 1024;
/// The compiler's stack size per byte of source. Only pages that it touches use memory.
const STACK_PER_BYTE: usize = 2048;
/// Prepended to the source to disable comments such as `--!optimize 2`, which affect the compiler
/// only before the first statement.
const PRELUDE: &[u8] = b"do end ";
/// The flags that Redis accepts in a shebang line.
const FLAGS: &[&str] =
    &["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Returns bytecode with checkpoints, or a Redis error line.
pub(crate) fn compile(source: &[u8]) -> Result<Vec<u8>, String> {
    if source.len() > SOURCE_MAX_BYTES {
        let bytes = source.len();
        return Err(format!(
            "ERR the script has {bytes} bytes, at most {SOURCE_MAX_BYTES} are allowed; pass data as arguments"
        ));
    }
    let text = [PRELUDE, without_shebang(source)?].concat();
    // Luau's compiler recurses once for each link of a chain such as `f()()()`, and its parser does
    // not bound the total over nested chains. That could overflow a worker's stack, so compile on a
    // thread whose stack grows with the source.
    let compiled = std::thread::Builder::new()
        .name("script-compiler".into())
        .stack_size((1 << 20) + text.len() * STACK_PER_BYTE)
        // Level 0 neither folds constants nor calls the library in ways that cannot be interrupted.
        .spawn(move || {
            let compiler = Compiler::new().set_optimization_level(0).set_debug_level(1);
            compiler.compile(text).map_err(|error| match error {
                mlua::Error::SyntaxError { message, .. } => message,
                other => other.to_string(),
            })
        })
        .map_err(|error| format!("ERR cannot start the script compiler: {error}; try again"))?
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let failure = |detail: &str| {
        let detail = detail.replace(['\r', '\n'], " ");
        format!("ERR Error compiling script (new function): user_script:{detail}")
    };
    checkpoints::insert(&compiled.map_err(|message| failure(&message))?)
        .ok_or_else(|| failure("1: control structure too long; split it into functions"))
}

/// Strips a valid `#!lua` line. The line break stays, so that errors report the right line.
fn without_shebang(source: &[u8]) -> Result<&[u8], String> {
    if !source.starts_with(b"#!") {
        return Ok(source);
    }
    let end = memchr::memchr(b'\n', source).ok_or("ERR Invalid script shebang")?;
    let line = String::from_utf8_lossy(&source[..end]);
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        if let Some(flag) = flags.split_terminator(',').find(|flag| !FLAGS.contains(flag)) {
            return Err(format!("ERR Unexpected flag in script shebang: {flag}"));
        }
    }
    Ok(&source[end..])
}
