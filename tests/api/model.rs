//! The crates' rustdoc JSON, and the public paths at which their items can be named.
//!
//! The JSON is read untyped, because its format version changes with most Rust releases while the
//! parts used here rarely do.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

/// An item of one of the loaded crates.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ItemId {
    pub(crate) krate: usize,
    id: u64,
}

/// What a public path refers to.
#[derive(Clone)]
enum Target {
    Item(ItemId),
    /// An item of a third-party crate, by its name in listings.
    Foreign(String),
}

#[derive(Default)]
pub(crate) struct Api {
    crates: Vec<Value>,
    /// Items by kind and defining path, which is how one crate's JSON refers to another crate.
    definitions: HashMap<String, ItemId>,
    /// A path may name a module, a function and a macro at once.
    public: BTreeMap<String, Vec<Target>>,
    /// The shortest public path of each item.
    shortest: HashMap<ItemId, String>,
}

/// The elements of a JSON array; none for any other value.
pub(crate) fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The variant name and the content of a serialized enum.
pub(crate) fn variant(value: &Value) -> (&str, &Value) {
    match value.as_object().and_then(|object| object.iter().next()) {
        Some((name, content)) => (name, content),
        None => (text(value), &Value::Null),
    }
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn definition_key(summary: &Value) -> String {
    format!("{} {}", summary["kind"], summary["path"])
}

impl Api {
    /// Reads all `*.json` files in `dir`.
    pub(crate) fn load(dir: &Path) -> anyhow::Result<Api> {
        let mut api = Api::default();
        for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
            let file = entry?.path();
            if file.extension().is_some_and(|extension| extension == "json") {
                let json = serde_json::from_slice(&std::fs::read(&file)?);
                api.crates.push(json.with_context(|| file.display().to_string())?);
            }
        }
        ensure!(!api.crates.is_empty(), "{} has no rustdoc JSON", dir.display());
        for (krate, json) in api.crates.iter().enumerate() {
            for (id, summary) in json["paths"].as_object().into_iter().flatten() {
                if summary["crate_id"] == 0 {
                    let item = ItemId { krate, id: id.parse()? };
                    api.definitions.insert(definition_key(summary), item);
                }
            }
        }
        for krate in 0..api.crates.len() {
            let root = api.resolve(krate, &api.crates[krate]["root"]).context("no root module")?;
            let name = text(&api.item(root)["name"]).to_owned();
            api.add_path(name, Target::Item(root), &mut Vec::new());
        }
        Ok(api)
    }

    pub(crate) fn public_paths(&self) -> impl Iterator<Item = &str> {
        self.public.keys().map(String::as_str)
    }

    /// The items that a public path names.
    pub(crate) fn items_at(&self, path: &str) -> impl Iterator<Item = ItemId> {
        self.public.get(path).into_iter().flatten().filter_map(|target| match target {
            Target::Item(item) => Some(*item),
            Target::Foreign(_) => None,
        })
    }

    /// The name that listings use for what `path` names, or `None` if it is not a public path.
    pub(crate) fn canonical(&self, path: &str) -> Option<String> {
        Some(match self.public.get(path)?.as_slice() {
            // A trait may share its name with a derive macro, whose crate is not loaded.
            [Target::Item(item)]
            | [Target::Item(item), Target::Foreign(_)]
            | [Target::Foreign(_), Target::Item(item)] => self.shortest[item].clone(),
            [Target::Foreign(name)] => name.clone(),
            _ => path.to_owned(),
        })
    }

    pub(crate) fn item(&self, item: ItemId) -> &Value {
        &self.crates[item.krate]["index"][item.id.to_string()]
    }

    /// The items with the given IDs, except those that rustdoc has stripped as private.
    pub(crate) fn children(&self, krate: usize, ids: &Value) -> Vec<&Value> {
        let children = elements(ids).map(|id| &self.crates[krate]["index"][id.to_string()]);
        children.filter(|child| !child.is_null()).collect()
    }

    /// Finds the item that an ID in the JSON of `krate` refers to, in any loaded crate.
    pub(crate) fn resolve(&self, krate: usize, id: &Value) -> Option<ItemId> {
        let local = ItemId { krate, id: id.as_u64()? };
        if self.item(local)["crate_id"] == 0 {
            return Some(local);
        }
        let summary = &self.crates[krate]["paths"][id.to_string()];
        self.definitions.get(&definition_key(summary)).copied()
    }

    /// The name that listings use for the type or trait with this ID.
    pub(crate) fn name(&self, krate: usize, id: &Value) -> String {
        if let Some(item) = self.resolve(krate, id) {
            // No program can depend on the name of a type that it cannot name.
            let path = self.shortest.get(&self.follow_alias(item));
            return path.map_or("_", String::as_str).to_owned();
        }
        // The defining modules of foreign items are private, and change between their releases.
        let summary = &self.crates[krate]["paths"][id.to_string()];
        let path: Vec<&str> = elements(&summary["path"]).map(text).collect();
        match path[..] {
            ["std" | "core" | "alloc", .., name] => name.to_owned(),
            [krate, .., name] if !krate.starts_with("norn_") => format!("{krate}::{name}"),
            _ => "_".to_owned(),
        }
    }

    /// Maps a deprecated type alias to the type that was renamed.
    fn follow_alias(&self, item: ItemId) -> ItemId {
        let json = self.item(item);
        let target = &json["inner"]["type_alias"]["type"]["resolved_path"]["id"];
        self.resolve(item.krate, target).filter(|_| !json["deprecation"].is_null()).unwrap_or(item)
    }

    /// Records `path` and everything below it. `parents` guards against cyclic re-exports.
    fn add_path(&mut self, path: String, target: Target, parents: &mut Vec<ItemId>) {
        let Target::Item(item) = target else {
            return self.public.entry(path).or_default().push(target);
        };
        let item = self.follow_alias(item);
        if !self.items_at(&path).any(|known| known == item) {
            self.public.entry(path.clone()).or_default().push(Target::Item(item));
        }
        let rank = |path: &str| (path.matches("::").count(), path.to_owned());
        if self.shortest.get(&item).is_none_or(|known| rank(&path) < rank(known)) {
            self.shortest.insert(item, path.clone());
        }
        if !parents.contains(&item) {
            parents.push(item);
            for (name, target) in self.exports(item, &mut Vec::new()) {
                self.add_path(format!("{path}::{name}"), target, parents);
            }
            parents.pop();
        }
    }

    /// The names that a module exports. `visited` guards against cyclic glob imports.
    fn exports(&self, module: ItemId, visited: &mut Vec<ItemId>) -> Vec<(String, Target)> {
        let mut named = Vec::new();
        let mut globbed = Vec::new();
        visited.push(module);
        for child in self.children(module.krate, &self.item(module)["inner"]["module"]["items"]) {
            let import = &child["inner"]["use"];
            let source = if import.is_null() { child } else { import };
            let name = text(&source["name"]).to_owned();
            match self.resolve(module.krate, &source["id"]) {
                Some(item) if import["is_glob"] == true => {
                    if !visited.contains(&item) {
                        globbed.extend(self.exports(item, visited));
                    }
                }
                Some(item) => named.push((name, Target::Item(item))),
                None => named.push((name, Target::Foreign(self.name(module.krate, &source["id"])))),
            }
        }
        // An explicit name shadows one from a glob import.
        globbed.retain(|(name, _)| named.iter().all(|(explicit, _)| explicit != name));
        named.extend(globbed);
        named
    }
}
