//! Finds the shell examples of a Markdown page.
//!
//! An `sh` block must succeed. In a `console` block, lines that start with `$ ` are commands and
//! the others are their output, where `...` matches any text.

/// Examples that call one of these are skipped, because they need Kubernetes or containers.
const KUBERNETES_PROGRAMS: [&str; 4] = ["kubectl", "helm", "kind", "docker"];
/// Marks the following block as run by another test.
const RUN_BY: &str = "<!-- run by: ";

pub struct Example {
    pub commands: String,
    /// The output that the page shows.
    pub output: Option<String>,
}

impl Example {
    pub fn calls(&self, program: &str) -> bool {
        let code = self.commands.lines().filter_map(|line| line.split("# ").next());
        code.flat_map(|line| line.split([' ', '(', '\''])).any(|word| word == program)
    }
}

/// Returns the examples that run without Kubernetes, in page order.
pub fn examples(page: &str) -> Vec<Example> {
    let parts: Vec<&str> = page.split("```").collect();
    let blocks = parts.as_chunks::<2>().0.iter().filter_map(|pair| {
        let above = pair[0].trim_end().lines().last().unwrap_or_default();
        (!above.starts_with(RUN_BY)).then_some(pair[1])
    });
    let is_local =
        |example: &Example| !KUBERNETES_PROGRAMS.iter().any(|program| example.calls(program));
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

/// Whether the actual output matches the page. Ignores white space, because curl prints no newline
/// after a value.
pub fn matches(expected: &str, actual: &str) -> bool {
    let [expected, actual] = [expected, actual]
        .map(|text| format!("\0{}\0", text.split_whitespace().collect::<String>()));
    expected
        .split("...")
        .try_fold(&actual[..], |rest, part| Some(rest.split_once(part)?.1))
        .is_some()
}
