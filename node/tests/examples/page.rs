//! Finds the shell examples of a Markdown page.
//!
//! An `sh` block must succeed. In a `console` block, lines that start with `$ ` are commands and the others are their
//! output, where `...` matches any text.

/// Blocks that call one of these need Kubernetes or a container runtime.
const KUBERNETES: [&str; 4] = ["kubectl", "helm", "kind", "docker"];
/// A comment above a block that another test runs.
const RUN_BY: &str = "<!-- run by: ";

/// One code block.
pub struct Example {
    pub commands: String,
    /// The output that the page shows.
    pub output: Option<String>,
}

impl Example {
    /// Whether a program is named outside of comments.
    pub fn calls(&self, program: &str) -> bool {
        let code = self.commands.lines().filter_map(|line| line.split("# ").next());
        code.flat_map(|line| line.split([' ', '(', '\''])).any(|word| word == program)
    }
}

/// The examples that run without Kubernetes, in the order of the page.
pub fn examples(page: &str) -> Vec<Example> {
    let parts: Vec<&str> = page.split("```").collect();
    let blocks = parts.chunks_exact(2).filter_map(|pair| {
        let above = pair[0].trim_end().lines().last().unwrap_or_default();
        (!above.starts_with(RUN_BY)).then_some(pair[1])
    });
    let is_local = |example: &Example| !KUBERNETES.iter().any(|program| example.calls(program));
    blocks.filter_map(example).filter(is_local).collect()
}

fn example(block: &str) -> Option<Example> {
    match block.split_once('\n')? {
        ("sh" | "bash", body) => Some(Example { commands: body.to_owned(), output: None }),
        ("console", body) => {
            let lines = body.split_inclusive('\n');
            let commands = lines.clone().filter_map(|line| line.strip_prefix("$ ")).collect();
            let output = lines.filter(|line| !line.starts_with("$ ")).collect();
            Some(Example { commands, output: Some(output) })
        }
        _ => None,
    }
}

/// Whether real output is what a page shows. White space is ignored: curl prints no newline after a value.
pub fn matches(shown: &str, real: &str) -> bool {
    let [shown, real] =
        [shown, real].map(|text| format!("\0{}\0", text.split_whitespace().collect::<String>()));
    shown.split("...").try_fold(&real[..], |rest, part| Some(rest.split_once(part)?.1)).is_some()
}
