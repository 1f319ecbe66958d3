//! Checks that the modules of each crate have no import cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::repository_root;

/// Path of a module or item, from the crate root.
type ModulePath = Vec<String>;

/// A crate's sources: its root directory, and the subdirectories that are other crates or tests.
struct CrateSource {
    root: &'static str,
    excluded: &'static [&'static str],
    /// The type that is the crate's state machine. Every file adds methods to it, so an import of
    /// this type does not count as an import of its modules.
    state: &'static str,
}

const SOURCES: &[CrateSource] = &[
    CrateSource { root: "src/server", excluded: &["build", "tests"], state: "" },
    CrateSource { root: "src/node", excluded: &["tests"], state: "" },
    CrateSource {
        root: "src/membership",
        excluded: &["tests", "tests.rs", "generated_tests.rs"],
        state: "",
    },
    CrateSource { root: "src/files", excluded: &[], state: "" },
    CrateSource { root: "src/support/command", excluded: &[], state: "" },
    CrateSource { root: "src/ctl", excluded: &["tests"], state: "" },
    CrateSource { root: "src/bench", excluded: &[], state: "" },
    CrateSource { root: "tests/bench", excluded: &["tests"], state: "" },
    CrateSource { root: "src/utl", excluded: &["tests"], state: "" },
    CrateSource { root: "src/backup/archive", excluded: &["tests"], state: "" },
    CrateSource { root: "src/backup", excluded: &["archive", "tests"], state: "" },
    CrateSource { root: "src/testing", excluded: &[], state: "" },
    CrateSource { root: "src/client", excluded: &["tests", "examples"], state: "" },
    CrateSource { root: "src/replica", excluded: &["tests", "examples"], state: "" },
    CrateSource { root: "src/service", excluded: &["tests", "examples", "ledger"], state: "" },
    CrateSource { root: "sim/service", excluded: &["tests"], state: "" },
    CrateSource { root: "src/raft", excluded: &["tests", "examples"], state: "Raft" },
    CrateSource { root: "src/mvcc", excluded: &["tests", "examples"], state: "Store" },
    CrateSource { root: "src/storage", excluded: &["tests"], state: "RevisionLog" },
    CrateSource { root: "src/support/net", excluded: &["tests"], state: "" },
    CrateSource { root: "src/flight", excluded: &[], state: "" },
    CrateSource { root: "src/support/words", excluded: &[], state: "" },
    CrateSource { root: "src/support/go", excluded: &[], state: "" },
    CrateSource { root: "src/support/grpc", excluded: &["tests"], state: "Connection" },
    CrateSource {
        root: "sim",
        excluded: &["tests", "browser", "examples", "mutate", "planted", "service"],
        state: "",
    },
];

#[test]
fn modules_have_no_import_cycles() {
    let mut cycles = Vec::new();
    for source in SOURCES {
        let modules = Modules::read(source);
        for (parent, edges) in modules.edges() {
            if let Some(cycle) = find_cycle(&edges) {
                let position = [source.root.to_string()]
                    .into_iter()
                    .chain(parent)
                    .collect::<Vec<_>>()
                    .join("/");
                cycles.push(format!("{position}: {}", cycle.join(" -> ")));
            }
        }
    }
    assert!(cycles.is_empty(), "modules that import each other:\n{}", cycles.join("\n"));
}

#[test]
fn cycle_is_detected_through_use_groups_and_reexports() {
    let files = [
        ("", "mod a; mod b; mod c; pub use c::g; pub use self::b::Thing;"),
        ("a", "use crate::{c, Thing}; fn f() { c::g() }"),
        ("b", "// crate::a is in a comment\nmod d;"),
        ("b/d", "fn f() { super::super::a::f() }"),
        ("c", "const TEXT: &str = \"crate::a\";"),
    ];
    let files = files.map(|(path, text)| (module_path(path), text.parse().expect("tokens")));
    let edges = Modules { files: files.into(), state: "" }
        .edges()
        .remove(&ModulePath::new())
        .expect("a root");
    assert_eq!(find_cycle(&edges), Some(vec!["a".to_string(), "b".into(), "a".into()]));
    assert_eq!(edges["a"], BTreeSet::from(["b".to_string(), "c".into()]));
}

fn module_path(path: &str) -> ModulePath {
    path.split('/').filter(|name| !name.is_empty()).map(str::to_string).collect()
}

/// Files of a crate, by the path of their module.
struct Modules {
    files: BTreeMap<ModulePath, TokenStream>,
    state: &'static str,
}

/// Imports between the modules of one directory: for each module, those that it imports.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

impl Modules {
    fn read(source: &CrateSource) -> Self {
        let root = repository_root().join(source.root);
        let mut files = BTreeMap::new();
        let mut directories = vec![root.clone()];
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(&directory).expect("a directory") {
                let path = entry.expect("an entry").path();
                let within = path.strip_prefix(&root).expect("within");
                if source.excluded.iter().any(|excluded| within == Path::new(excluded)) {
                    continue;
                }
                if path.is_dir() {
                    directories.push(path);
                } else if path.extension().is_some_and(|end| end == "rs")
                    && !path.ends_with("main.rs")
                {
                    let mut names =
                        module_path(within.with_extension("").to_str().expect("a name"));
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

    /// Imports by directory. Imports of a module's submodules count as its own.
    fn edges(&self) -> BTreeMap<ModulePath, ImportGraph> {
        let reexported: BTreeMap<&ModulePath, BTreeMap<String, String>> =
            self.files.iter().map(|(names, text)| (names, self.reexports(names, text))).collect();
        let mut all: BTreeMap<ModulePath, ImportGraph> = BTreeMap::new();
        for (from, text) in &self.files {
            let mut paths = Vec::new();
            collect_paths(text.clone(), from, &mut paths);
            paths.retain(|path| !path.iter().any(|name| name == self.state));
            for path in paths {
                let shared = path.iter().zip(from).take_while(|(one, other)| one == other).count();
                let (Some(from_name), Some(name)) = (from.get(shared), path.get(shared)) else {
                    continue;
                };
                let parent = &path[..shared].to_vec();
                let target = if self.has_submodule(parent, name) {
                    Some(name)
                } else {
                    reexported.get(parent).and_then(|reexported| reexported.get(name))
                };
                if let Some(target) = target.filter(|target| *target != from_name) {
                    let edges = all.entry(parent.clone()).or_default();
                    edges.entry(from_name.clone()).or_default().insert(target.clone());
                }
            }
        }
        all
    }

    fn has_submodule(&self, parent: &ModulePath, name: &String) -> bool {
        let path: ModulePath = parent.iter().chain([name]).cloned().collect();
        self.files.keys().any(|names| names.starts_with(&path))
    }

    /// Items that a module re-exports from its submodules, as in `pub use b::Thing`, with the
    /// submodule.
    fn reexports(&self, module: &ModulePath, text: &TokenStream) -> BTreeMap<String, String> {
        let tokens: Vec<TokenTree> = text.clone().into_iter().collect();
        let mut reexported = BTreeMap::new();
        for at in (0..tokens.len()).filter(|at| is_ident(&tokens[*at], "use")) {
            let path = tokens[at + 1..].iter().take_while(|token| !is_punct(token, ';'));
            let mut words = Vec::new();
            collect_idents(path.cloned().collect(), &mut words);
            let mut words = words.into_iter().skip_while(|word| word == "self");
            if let Some(first) = words.next().filter(|first| self.has_submodule(module, first)) {
                reexported.extend(words.map(|word| (word, first.clone())));
            }
        }
        reexported
    }
}

fn is_ident(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident == word)
}

fn is_punct(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark)
}

fn collect_idents(tokens: TokenStream, words: &mut Vec<String>) {
    for token in tokens {
        match token {
            TokenTree::Ident(word) => words.push(word.to_string()),
            TokenTree::Group(group) => collect_idents(group.stream(), words),
            _ => {}
        }
    }
}

/// Adds every path that begins with `crate` or `super`, written out from the root.
fn collect_paths(tokens: TokenStream, module: &ModulePath, paths: &mut Vec<ModulePath>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let mut at = 0;
    while at < tokens.len() {
        if is_ident(&tokens[at], "crate")
            && tokens.get(at + 1).is_some_and(|next| is_punct(next, ':'))
        {
            at = parse_path(&tokens, at + 3, ModulePath::new(), paths);
        } else if is_ident(&tokens[at], "super") {
            let parent = module[..module.len().saturating_sub(1)].to_vec();
            at = parse_path(&tokens, at + 3, parent, paths);
        } else {
            if let TokenTree::Group(group) = &tokens[at] {
                collect_paths(group.stream(), module, paths);
            }
            at += 1;
        }
    }
}

/// Parses paths such as `a::b::{c, d::e}` starting at `at`. Returns the index after them.
fn parse_path(
    tokens: &[TokenTree],
    mut at: usize,
    mut path: ModulePath,
    paths: &mut Vec<ModulePath>,
) -> usize {
    loop {
        match tokens.get(at) {
            Some(TokenTree::Ident(word)) if word == "super" => drop(path.pop()),
            Some(TokenTree::Ident(word)) => path.push(word.to_string()),
            Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace => {
                let inner: Vec<TokenTree> = group.stream().into_iter().collect();
                for part in
                    inner.split(|token| is_punct(token, ',')).filter(|part| !part.is_empty())
                {
                    parse_path(part, 0, path.clone(), paths);
                }
                return at + 1;
            }
            _ => break,
        }
        at += 1;
        if !tokens.get(at).is_some_and(|next| is_punct(next, ':')) {
            break;
        }
        at += 2;
    }
    paths.push(path);
    at
}

/// Finds a cycle of imports. `None`: there is none.
fn find_cycle(edges: &ImportGraph) -> Option<ModulePath> {
    fn visit(
        at: &String,
        edges: &ImportGraph,
        path_so_far: &mut ModulePath,
        done: &mut BTreeSet<String>,
    ) -> bool {
        if let Some(start) = path_so_far.iter().position(|name| name == at) {
            path_so_far.drain(..start);
            path_so_far.push(at.clone());
            return true;
        }
        if done.contains(at) {
            return false;
        }
        path_so_far.push(at.clone());
        if edges
            .get(at)
            .is_some_and(|to| to.iter().any(|next| visit(next, edges, path_so_far, done)))
        {
            return true;
        }
        path_so_far.pop();
        done.insert(at.clone());
        false
    }
    let mut path_so_far = ModulePath::new();
    let mut done = BTreeSet::new();
    edges.keys().any(|from| visit(from, edges, &mut path_so_far, &mut done)).then_some(path_so_far)
}
