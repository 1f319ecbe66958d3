//! Renders the types and signatures of rustdoc JSON as text that is stable across releases.

use serde_json::Value;

use crate::model::{Api, ItemId, elements, text, variant};

pub(crate) struct Renderer<'a> {
    pub(crate) api: &'a Api,
    /// The item whose facts are rendered. Its own name is written as `Self`.
    pub(crate) owner: ItemId,
}

pub(crate) fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

impl Renderer<'_> {
    pub(crate) fn ty(&self, ty: &Value) -> String {
        let (kind, it) = variant(ty);
        let mutability = if it["is_mutable"] == true { "mut " } else { "" };
        match kind {
            "resolved_path" => self.path(it),
            "generic" | "primitive" => text(it).to_owned(),
            "tuple" => format!("({})", self.types(it)),
            "slice" => format!("[{}]", self.ty(it)),
            "array" => format!("[{}; {}]", self.ty(&it["type"]), text(&it["len"])),
            "borrowed_ref" => {
                let lifetime = if it["lifetime"] == "'static" { "'static " } else { "" };
                format!("&{lifetime}{mutability}{}", self.ty(&it["type"]))
            }
            "raw_pointer" => format!("*{mutability}{}", self.ty(&it["type"])),
            "impl_trait" => format!("impl {}", self.bounds(it)),
            "dyn_trait" => {
                let traits = elements(&it["traits"]).map(|bound| self.path(&bound["trait"]));
                format!("dyn {}", join(traits, " + "))
            }
            "qualified_path" => format!("<{}>::{}", self.ty(&it["self_type"]), text(&it["name"])),
            "function_pointer" => format!("fn{}", self.signature(&it["sig"])),
            other => other.to_owned(),
        }
    }

    fn types(&self, types: &Value) -> String {
        join(elements(types).map(|ty| self.ty(ty)), ", ")
    }

    pub(crate) fn path(&self, path: &Value) -> String {
        if self.api.resolve(self.owner.krate, &path["id"]) == Some(self.owner) {
            return "Self".to_owned();
        }
        let name = self.api.name(self.owner.krate, &path["id"]);
        match variant(&path["args"]) {
            ("parenthesized", args) => {
                format!("{name}({}){}", self.types(&args["inputs"]), self.output(&args["output"]))
            }
            (_, args) => {
                let types = elements(&args["args"]).map(|arg| self.ty(&arg["type"]));
                let constraints = elements(&args["constraints"]).map(|constraint| {
                    let ty = self.ty(&constraint["binding"]["equality"]["type"]);
                    format!("{} = {ty}", text(&constraint["name"]))
                });
                let args = join(types.chain(constraints), ", ");
                if args.is_empty() { name } else { format!("{name}<{args}>") }
            }
        }
    }

    pub(crate) fn bounds(&self, bounds: &Value) -> String {
        let bound = |bound| match variant(bound) {
            ("trait_bound", bound) => self.path(&bound["trait"]),
            (_, lifetime) if lifetime == "'static" => "'static".to_owned(),
            _ => String::new(),
        };
        join(elements(bounds).map(bound), " + ")
    }

    /// Type parameters and where clauses, in one list.
    pub(crate) fn generics(&self, generics: &Value) -> String {
        let bounded = |name: String, bounds: &Value| match self.bounds(bounds) {
            bounds if bounds.is_empty() => name,
            bounds => format!("{name}: {bounds}"),
        };
        let params = elements(&generics["params"])
            .filter(|param| param["kind"]["type"]["is_synthetic"] == false)
            .map(|param| bounded(text(&param["name"]).into(), &param["kind"]["type"]["bounds"]));
        let predicates = elements(&generics["where_predicates"])
            .map(|predicate| &predicate["bound_predicate"])
            .map(|predicate| bounded(self.ty(&predicate["type"]), &predicate["bounds"]));
        let list = join(params.chain(predicates), ", ");
        if list.is_empty() { list } else { format!("<{list}>") }
    }

    pub(crate) fn signature(&self, signature: &Value) -> String {
        let inputs = elements(&signature["inputs"]).map(|input| self.ty(&input[1]));
        format!("({}){}", join(inputs, ", "), self.output(&signature["output"]))
    }

    fn output(&self, ty: &Value) -> String {
        if ty.is_null() { String::new() } else { format!(" -> {}", self.ty(ty)) }
    }
}
