//! Checks that the modules of each crate have no import cycles, and are layered as
//! `docs/modules.md` shows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Path of a module or item, from the crate root.
type Names = Vec<String>;

/// A crate's sources: its root directory, and the subdirectories that are other crates or tests.
struct Source {
    root: &'static str,
    apart: &'static [&'static str],
    /// The type that is the crate's state machine. Every file adds methods to it, so an import of
    /// this type does not count as an import of its modules.
    state: &'static str,
}

const SOURCES: [Source; 19] = [
    Source { root: "src/server", apart: &[], state: "" },
    Source { root: "src/node", apart: &["tests"], state: "" },
    Source { root: "src/command", apart: &[], state: "" },
    Source { root: "src/ctl", apart: &["bench", "tests"], state: "" },
    Source { root: "src/ctl/bench", apart: &[], state: "" },
    Source { root: "src/utl", apart: &[], state: "" },
    Source { root: "src/testing", apart: &[], state: "" },
    Source { root: "src/dns", apart: &[], state: "" },
    Source { root: "src/dial", apart: &[], state: "" },
    Source { root: "src/client", apart: &["tests", "examples"], state: "" },
    Source { root: "src/raft", apart: &["tests", "examples"], state: "Raft" },
    Source { root: "src/mvcc", apart: &["tests"], state: "Store" },
    Source { root: "src/storage", apart: &["tests"], state: "RevisionLog" },
    Source { root: "src/trust", apart: &["tests"], state: "" },
    Source { root: "src/flight", apart: &[], state: "" },
    Source { root: "src/words", apart: &[], state: "" },
    Source { root: "src/go", apart: &[], state: "" },
    Source { root: "src/grpc", apart: &["tests"], state: "Connection" },
    Source { root: "sim", apart: &["tests", "browser", "examples"], state: "" },
];

#[test]
fn no_module_imports_what_imports_it() {
    let mut cycles = Vec::new();
    for source in &SOURCES {
        let modules = Modules::read(source);
        for (parent, edges) in modules.edges() {
            if let Some(cycle) = cycle(&edges) {
                let place = [source.root.to_string()]
                    .into_iter()
                    .chain(parent)
                    .collect::<Vec<_>>()
                    .join("/");
                cycles.push(format!("{place}: {}", cycle.join(" -> ")));
            }
        }
    }
    assert!(cycles.is_empty(), "modules that import each other:\n{}", cycles.join("\n"));
}

#[test]
fn modules_stand_in_the_order_that_the_docs_give() {
    let page =
        std::fs::read_to_string(repository().join("docs/modules.md")).expect("docs/modules.md");
    let mut faults = Vec::new();
    for source in &SOURCES {
        let rows = rows(&page, source.root);
        let modules = Modules::read(source);
        let known: BTreeSet<&String> =
            modules.files.keys().filter_map(|names| names.first()).collect();
        let listed: BTreeSet<&String> = rows.iter().collect();
        for name in known.symmetric_difference(&listed) {
            let fault = if known.contains(name) {
                "is not in docs/modules.md"
            } else {
                "is in docs/modules.md only"
            };
            faults.push(format!("{}/{name} {fault}", source.root));
        }
        let place = |name: &String| rows.iter().position(|row| row == name);
        for (from, to) in modules.edges().remove(&Names::new()).unwrap_or_default() {
            for to in to.iter().filter(|to| place(to) < place(&from)) {
                faults
                    .push(format!("{}/{from} imports {to}, which is listed above it", source.root));
            }
        }
    }
    assert!(faults.is_empty(), "docs/modules.md and the code disagree:\n{}", faults.join("\n"));
}

#[test]
fn a_cycle_is_seen_through_groups_and_names_of_the_parent() {
    let files = [
        ("", "mod a; mod b; mod c; pub use c::g; pub use self::b::Thing;"),
        ("a", "use crate::{c, Thing}; fn f() { c::g() }"),
        ("b", "// crate::a is in a comment\nmod d;"),
        ("b/d", "fn f() { super::super::a::f() }"),
        ("c", "const TEXT: &str = \"crate::a\";"),
    ];
    let files = files.map(|(path, text)| (names(path), text.parse().expect("tokens")));
    let edges =
        Modules { files: files.into(), state: "" }.edges().remove(&Names::new()).expect("a root");
    assert_eq!(cycle(&edges), Some(vec!["a".to_string(), "b".into(), "a".into()]));
    assert_eq!(edges["a"], BTreeSet::from(["b".to_string(), "c".into()]));
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn names(path: &str) -> Names {
    path.split('/').filter(|name| !name.is_empty()).map(str::to_string).collect()
}

/// Modules in the table of the section whose heading names `root`, from top to bottom.
fn rows(page: &str, root: &str) -> Names {
    let heading = format!("(`{root}`)");
    let section = page
        .lines()
        .skip_while(|line| !(line.starts_with('#') && line.ends_with(&heading)))
        .skip(1);
    let rows = section
        .take_while(|line| !line.starts_with('#'))
        .filter_map(|line| line.strip_prefix("| `"));
    rows.filter_map(|row| Some(row.split_once('`')?.0.trim_end_matches('/').to_string())).collect()
}

/// Files of a crate, by the path of their module.
struct Modules {
    files: BTreeMap<Names, TokenStream>,
    state: &'static str,
}

/// Imports between the modules of one directory: for each module, those that it imports.
type Edges = BTreeMap<String, BTreeSet<String>>;

impl Modules {
    fn read(source: &Source) -> Self {
        let root = repository().join(source.root);
        let mut files = BTreeMap::new();
        let mut folders = vec![root.clone()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(&folder).expect("a folder") {
                let path = entry.expect("an entry").path();
                let within = path.strip_prefix(&root).expect("within");
                if source.apart.iter().any(|apart| within == Path::new(apart)) {
                    continue;
                }
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|end| end == "rs")
                    && !path.ends_with("main.rs")
                {
                    let mut names = names(within.with_extension("").to_str().expect("a name"));
                    names.pop_if(|name| name == "mod" || name == "lib");
                    let text = std::fs::read_to_string(&path).expect("a file");
                    files.insert(
                        names,
                        text.parse().unwrap_or_else(|error| panic!("{}: {error}", path.display())),
                    );
                }
            }
        }
        Self { files, state: source.state }
    }

    /// Imports by folder. Imports of a module's submodules count as its own.
    fn edges(&self) -> BTreeMap<Names, Edges> {
        let given: BTreeMap<&Names, BTreeMap<String, String>> =
            self.files.iter().map(|(names, text)| (names, self.passed_on(names, text))).collect();
        let mut all: BTreeMap<Names, Edges> = BTreeMap::new();
        for (from, text) in &self.files {
            let mut paths = Vec::new();
            paths_in(text.clone(), from, &mut paths);
            paths.retain(|path| !path.iter().any(|name| name == self.state));
            for path in paths {
                let shared = path.iter().zip(from).take_while(|(one, other)| one == other).count();
                let (Some(from_name), Some(name)) = (from.get(shared), path.get(shared)) else {
                    continue;
                };
                let parent = &path[..shared].to_vec();
                let target = if self.has(parent, name) {
                    Some(name)
                } else {
                    given.get(parent).and_then(|given| given.get(name))
                };
                if let Some(target) = target.filter(|target| *target != from_name) {
                    let edges = all.entry(parent.clone()).or_default();
                    edges.entry(from_name.clone()).or_default().insert(target.clone());
                }
            }
        }
        all
    }

    fn has(&self, parent: &Names, name: &String) -> bool {
        let path: Names = parent.iter().chain([name]).cloned().collect();
        self.files.keys().any(|names| names.starts_with(&path))
    }

    /// Items that a module re-exports from its submodules, as in `pub use b::Thing`, with the
    /// submodule.
    fn passed_on(&self, module: &Names, text: &TokenStream) -> BTreeMap<String, String> {
        let tokens: Vec<TokenTree> = text.clone().into_iter().collect();
        let mut given = BTreeMap::new();
        for at in (0..tokens.len()).filter(|at| is_word(&tokens[*at], "use")) {
            let path = tokens[at + 1..].iter().take_while(|token| !is_mark(token, ';'));
            let mut words = Vec::new();
            words_in(path.cloned().collect(), &mut words);
            let mut words = words.into_iter().skip_while(|word| word == "self");
            if let Some(first) = words.next().filter(|first| self.has(module, first)) {
                given.extend(words.map(|word| (word, first.clone())));
            }
        }
        given
    }
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident == word)
}

fn is_mark(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark)
}

fn words_in(tokens: TokenStream, words: &mut Vec<String>) {
    for token in tokens {
        match token {
            TokenTree::Ident(word) => words.push(word.to_string()),
            TokenTree::Group(group) => words_in(group.stream(), words),
            _ => {}
        }
    }
}

/// Adds every path that begins with `crate` or `super`, written out from the root.
fn paths_in(tokens: TokenStream, module: &Names, paths: &mut Vec<Names>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let mut at = 0;
    while at < tokens.len() {
        if is_word(&tokens[at], "crate")
            && tokens.get(at + 1).is_some_and(|next| is_mark(next, ':'))
        {
            at = path_at(&tokens, at + 3, Names::new(), paths);
        } else if is_word(&tokens[at], "super") {
            let parent = module[..module.len().saturating_sub(1)].to_vec();
            at = path_at(&tokens, at + 3, parent, paths);
        } else {
            if let TokenTree::Group(group) = &tokens[at] {
                paths_in(group.stream(), module, paths);
            }
            at += 1;
        }
    }
}

/// Parses paths such as `a::b::{c, d::e}` starting at `at`. Returns the index after them.
fn path_at(tokens: &[TokenTree], mut at: usize, mut path: Names, paths: &mut Vec<Names>) -> usize {
    loop {
        match tokens.get(at) {
            Some(TokenTree::Ident(word)) if word == "super" => drop(path.pop()),
            Some(TokenTree::Ident(word)) => path.push(word.to_string()),
            Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace => {
                let inner: Vec<TokenTree> = group.stream().into_iter().collect();
                for part in inner.split(|token| is_mark(token, ',')).filter(|part| !part.is_empty())
                {
                    path_at(part, 0, path.clone(), paths);
                }
                return at + 1;
            }
            _ => break,
        }
        at += 1;
        if !tokens.get(at).is_some_and(|next| is_mark(next, ':')) {
            break;
        }
        at += 2;
    }
    paths.push(path);
    at
}

/// Finds a cycle of imports. `None`: there is none.
fn cycle(edges: &Edges) -> Option<Names> {
    fn visit(at: &String, edges: &Edges, way: &mut Names, done: &mut BTreeSet<String>) -> bool {
        if let Some(start) = way.iter().position(|name| name == at) {
            way.drain(..start);
            way.push(at.clone());
            return true;
        }
        if done.contains(at) {
            return false;
        }
        way.push(at.clone());
        if edges.get(at).is_some_and(|to| to.iter().any(|next| visit(next, edges, way, done))) {
            return true;
        }
        way.pop();
        done.insert(at.clone());
        false
    }
    let (mut way, mut done) = (Names::new(), BTreeSet::new());
    edges.keys().any(|from| visit(from, edges, &mut way, &mut done)).then_some(way)
}
