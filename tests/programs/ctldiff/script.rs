//! Scripts: commands as a user would type them, and directives for events in between.
//!
//! | line | what |
//! |---|---|
//! | `put a b` | etcdctl with these words; compared: standard output and error, exit code |
//! | `\| text` | a line of standard input for the command above it |
//! | `:utl snapshot status x` | etcdutl |
//! | `:own migrate ...` | the data tool of this server: etcdutl, or nornutl under that name |
//! | `:other snapshot restore ...` | the data tool of the other server |
//! | `:start w watch a` | a command in the background, named `w`, with open standard input |
//! | `:feed w text` | writes a line to its standard input |
//! | `:await w 2 text` | waits until it has written `text` twice; `\n` stands for an end of line |
//! | `:interrupt w` | ends `w` with SIGINT, and compares its whole output |
//! | `:wait w` | waits until `w` ends by itself, and compares its whole output |
//! | `:until 'text' get a` | repeats a command until its output has the text; compares that |
//! | `:capture lease 1` | `{lease}` is word 1 of the last output, and differs between the servers |
//! | `:revision then` | `{then}` is the revision at this moment |
//! | `:settle` | waits until all members have applied all acknowledged writes |
//! | `:launch n2`, `:terminate n2` | starts or ends a member's process |
//! | `:empty n2` | deletes a member's data directory |
//!
//! `'...'` and `"..."` are quotes without escapes. `{main}` is the default endpoint of commands,
//! `{all}` all endpoints, and `{n1}` that of a member. `{n1.peer}` is its peer URL, `{n1.id}` its
//! id, and `{n1.data}` its data directory. `{dir}` is a directory, and `{mib}` a mebibyte of text.

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    Ctl { words: Vec<String>, stdin: String },
    Utl { of: UtlChoice, words: Vec<String> },
    Start { name: String, words: Vec<String> },
    Feed { name: String, text: String },
    Await { name: String, count: usize, text: String },
    Interrupt { name: String },
    Wait { name: String },
    Until { text: String, words: Vec<String>, stdin: String },
    Capture { name: String, word: usize },
    Revision { name: String },
    Settle,
    Empty { name: String },
    Launch { name: String },
    Terminate { name: String },
}

/// Which offline tool a line runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UtlChoice {
    Etcd,
    Own,
    Other,
}

#[derive(Debug, Clone)]
pub(crate) struct ScriptLine {
    /// File name and line number.
    pub number: String,
    pub text: String,
    pub step: Step,
}

/// Parses a script. Panics on an invalid line, because the scripts are part of this program.
pub(crate) fn parse(file: &str, text: &str) -> Vec<ScriptLine> {
    let mut lines: Vec<ScriptLine> = Vec::new();

    for (number, text) in (1..).zip(text.lines()) {
        let text = text.trim_start();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }

        let invalid = || format!("{file}:{number}: cannot read {text:?}");
        if let Some(input) = text.strip_prefix('|') {
            let last = lines.last_mut().unwrap_or_else(|| panic!("{}", invalid()));
            match &mut last.step {
                Step::Ctl { stdin, .. } | Step::Until { stdin, .. } => {
                    stdin.push_str(input.strip_prefix(' ').unwrap_or(input));
                    stdin.push('\n');
                }
                _ => panic!("{}", invalid()),
            }
            continue;
        }

        let step = parse_step(text).unwrap_or_else(|| panic!("{}", invalid()));
        lines.push(ScriptLine { number: format!("{file}:{number}"), text: text.to_owned(), step });
    }
    lines
}

fn parse_step(text: &str) -> Option<Step> {
    let stdin = String::new();
    let Some(rest) = text.strip_prefix(':') else {
        return Some(Step::Ctl { words: split_words(text), stdin });
    };
    let (verb, rest) = rest.split_once(' ').unwrap_or((rest, ""));

    // The text for and from a command is not split into words.
    let words = if matches!(verb, "feed" | "await") { Vec::new() } else { split_words(rest) };
    let mut words = words.into_iter();
    let mut next = || words.next();

    Some(match verb {
        "utl" => Step::Utl { of: UtlChoice::Etcd, words: split_words(rest) },
        "own" => Step::Utl { of: UtlChoice::Own, words: split_words(rest) },
        "other" => Step::Utl { of: UtlChoice::Other, words: split_words(rest) },
        "empty" => Step::Empty { name: next()? },
        "start" => Step::Start { name: next()?, words: words.collect() },
        "feed" => {
            let (name, text) = rest.split_once(' ')?;
            Step::Feed { name: name.to_owned(), text: text.to_owned() }
        }
        "await" => {
            let mut parts = rest.splitn(3, ' ');
            let name = parts.next()?.to_owned();
            let count = parts.next()?.parse().ok()?;
            Step::Await { name, count, text: parts.next()?.replace("\\n", "\n") }
        }
        "interrupt" => Step::Interrupt { name: next()? },
        "wait" => Step::Wait { name: next()? },
        "until" => Step::Until { text: next()?, words: words.collect(), stdin },
        "capture" => Step::Capture { name: next()?, word: next()?.parse().ok()? },
        "revision" => Step::Revision { name: next()? },
        "settle" => Step::Settle,
        "launch" => Step::Launch { name: next()? },
        "terminate" => Step::Terminate { name: next()? },
        _ => return None,
    })
}

fn split_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;

    for character in text.chars() {
        match quote {
            Some(opening) if character == opening => quote = None,
            None if character == '\'' || character == '"' => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            None if character == ' ' => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }

    assert!(quote.is_none(), "a quote stays open: {text}");
    words.extend(word);
    words
}
