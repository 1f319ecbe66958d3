//! The facts about an item that a program may rely on.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::model::{Api, elements, text, variant};
use crate::render::{Renderer, join};

/// Auto traits that programs rely on. The others are unstable, or follow from private details.
const AUTO_TRAITS: [&str; 3] = ["Send", "Sync", "Unpin"];

pub(crate) fn of_path(api: &Api, path: &str) -> BTreeSet<String> {
    api.items_at(path).flat_map(|owner| Renderer { api, owner }.facts(api.item(owner))).collect()
}

fn is_exhaustive(item: &Value) -> bool {
    !item["attrs"].to_string().contains("non_exhaustive")
}

fn sorted_names<'a>(items: impl IntoIterator<Item = &'a Value>) -> String {
    let names: BTreeSet<_> = items.into_iter().map(|item| text(&item["name"]).to_owned()).collect();
    join(names.into_iter(), ", ")
}

impl Renderer<'_> {
    fn children(&self, ids: &Value) -> Vec<&Value> {
        self.api.children(self.owner.krate, ids)
    }

    fn facts(&self, item: &Value) -> Vec<String> {
        let (kind, it) = variant(&item["inner"]);
        let generics = self.generics(&it["generics"]);
        let mut facts = match kind {
            "function" => {
                let asyncness = if it["header"]["is_async"] == true { "async " } else { "" };
                let mut facts =
                    vec![format!("{asyncness}fn{generics}{}", self.signature(&it["sig"]))];
                facts.extend((it["header"]["is_const"] == true).then(|| "const fn".to_owned()));
                facts
            }
            "constant" | "assoc_const" | "static" => {
                vec![format!("const {}", self.ty(&it["type"]))]
            }
            "type_alias" => vec![format!("type{generics} = {}", self.ty(&it["type"]))],
            "struct_field" => vec![format!("field {}", self.ty(it))],
            _ => vec![format!("{kind}{generics}")],
        };
        match kind {
            "struct" | "variant" => facts.extend(self.fields(item, &it["kind"])),
            "enum" => {
                let variants = self.children(&it["variants"]);
                facts.extend(self.members(&variants));
                if is_exhaustive(item) {
                    facts.push(format!("exhaustive {{{}}}", sorted_names(variants)));
                }
            }
            "trait" => {
                let items = self.children(&it["items"]);
                facts.extend(self.members(&items));
                let is_required = |item: &&Value| item["inner"]["function"]["has_body"] != true;
                let required = sorted_names(items.into_iter().filter(is_required));
                facts.push(format!("requires {{{required}}} {}", self.bounds(&it["bounds"])));
            }
            _ => {}
        }
        for implementation in self.children(&it["impls"]) {
            facts.extend(self.implementation(&implementation["inner"]["impl"]));
        }
        facts.iter().map(|fact| fact.trim_end().to_owned()).collect()
    }

    /// The facts of fields, variants or associated items, each prefixed with the member's name.
    fn members(&self, members: &[&Value]) -> Vec<String> {
        let prefixed = |member: &&Value| {
            let name = text(&member["name"]).to_owned();
            self.facts(member).into_iter().map(move |fact| format!(".{name} {fact}"))
        };
        members.iter().flat_map(prefixed).collect()
    }

    /// The public fields, and whether a literal or an exhaustive pattern can name all fields.
    fn fields(&self, item: &Value, kind: &Value) -> Vec<String> {
        let (shape, it) = variant(kind);
        let ids = if shape == "tuple" { it } else { &it["fields"] };
        let fields = self.children(ids);
        let mut facts = self.members(&fields);
        let has_private = it["has_stripped_fields"] == true || fields.len() < elements(ids).count();
        if is_exhaustive(item) && !has_private {
            facts.push(format!("literal {{{}}}", sorted_names(fields)));
        }
        facts
    }

    fn implementation(&self, implementation: &Value) -> Vec<String> {
        if implementation["trait"].is_null() {
            return self.members(&self.children(&implementation["items"]));
        }
        let name = self.path(&implementation["trait"]);
        let is_ignored = implementation["is_negative"] == true
            || !implementation["blanket_impl"].is_null()
            || ["StructuralPartialEq", "TrivialClone"].contains(&name.as_str())
            || (implementation["is_synthetic"] == true && !AUTO_TRAITS.contains(&name.as_str()));
        match self.ty(&implementation["for"]) {
            _ if is_ignored => Vec::new(),
            ty if ty == "Self" => vec![format!("impl {name}")],
            ty => vec![format!("impl {name} for {ty}")],
        }
    }
}
