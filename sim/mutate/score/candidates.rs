//! Lists the mutants that a source file allows, and writes the code that switches one on.

use std::ops::Range;

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Expr, Stmt};

/// The run-time switch, from `switch.rs`.
const IS_ON: &str = "::norn_planted::generated::is_on";

/// A mutation. The ranges are the operands, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    NegateCondition,
    DeleteStatement,
    /// `<` becomes `<=`, and so on.
    MoveBoundary(Range<usize>, Range<usize>),
    /// `==` and `!=`.
    SwapEquality,
    /// `&&` and `||`.
    SwapLogic(Range<usize>, Range<usize>),
    /// `+` and `-`, also in assignments.
    SwapArithmetic(Range<usize>, Range<usize>),
}

#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub mutation: Mutation,
    pub bytes: Range<usize>,
    pub line: usize,
    pub function: String,
    /// Empty unless an operator is mutated.
    operator: String,
}

impl Candidate {
    pub(crate) fn describe(&self, source: &str) -> String {
        let verb = match self.mutation {
            Mutation::NegateCondition => "negate".to_owned(),
            Mutation::DeleteStatement => "delete".to_owned(),
            Mutation::MoveBoundary(..) => format!("move {} in", self.operator),
            _ => format!("swap {} in", self.operator),
        };
        let words: Vec<&str> = source[self.bytes.clone()].split_whitespace().collect();
        format!("{verb} `{}`", words.join(" "))
    }

    /// Code that behaves like the original unless switch `id` is on. It reads the switch only where
    /// that may make a difference.
    pub(crate) fn replacement(&self, source: &str, id: usize) -> String {
        let whole = &source[self.bytes.clone()];
        let on = format!("{IS_ON}({id})");
        let op = &self.operator;
        let text = |range: &Range<usize>| format!("({})", &source[range.clone()]);
        match &self.mutation {
            Mutation::NegateCondition | Mutation::SwapEquality => format!("(({whole}) != {on})"),
            Mutation::DeleteStatement => format!("if !{on} {{ {whole} }}"),
            Mutation::MoveBoundary(left, right) => format!(
                "(match (&{}, &{}) {{ (l, r) => (*l {op} *r) != (*l == *r && {on}) }})",
                text(left),
                text(right)
            ),
            Mutation::SwapLogic(left, right) => format!(
                "({{ let left_ = {}; if (left_ != {on}) == {} {{ {} }} else {{ left_ }} }})",
                text(left),
                op == "&&",
                text(right)
            ),
            Mutation::SwapArithmetic(left, right) => {
                let other =
                    if op.contains('+') { op.replace('+', "-") } else { op.replace('-', "+") };
                format!("(if {on} {{ {} {other} {} }} else {{ {whole} }})", text(left), text(right))
            }
        }
    }
}

/// All candidates, except in tests, constants, macros and implementations of `Debug` and `Display`.
pub(crate) fn list(source: &str) -> syn::Result<Vec<Candidate>> {
    let mut visitor = Collector::default();
    visitor.visit_file(&syn::parse_file(source)?);
    Ok(visitor.found)
}

#[derive(Default)]
struct Collector {
    found: Vec<Candidate>,
    /// `None` outside of a function's body.
    function: Option<String>,
}

impl Collector {
    fn add(&mut self, mutation: Mutation, code: &impl Spanned, operator: Option<&BinOp>) {
        let Some(function) = self.function.clone() else { return };
        let operator = operator.and_then(|op| op.span().source_text()).unwrap_or_default();
        let bytes = code.span().byte_range();
        let line = code.span().start().line;
        self.found.push(Candidate { mutation, bytes, line, function, operator });
    }

    /// In a chain with `let`, each of the other operands is a condition of its own.
    fn add_condition(&mut self, condition: &Expr) {
        match condition {
            Expr::Let(_) => {}
            Expr::Binary(chain) if binds(condition) => {
                self.add_condition(&chain.left);
                self.add_condition(&chain.right);
            }
            _ => self.add(Mutation::NegateCondition, condition, None),
        }
    }

    fn visit_function(
        &mut self,
        attrs: &[Attribute],
        signature: &syn::Signature,
        body: &syn::Block,
    ) {
        if signature.constness.is_none() && signature.ident != "fmt" && !is_excluded(attrs) {
            let outer = self.function.replace(signature.ident.to_string());
            self.visit_block(body);
            self.function = outer;
        }
    }
}

fn binds(condition: &Expr) -> bool {
    match condition {
        Expr::Let(_) => true,
        Expr::Binary(chain) => binds(&chain.left) || binds(&chain.right),
        _ => false,
    }
}

/// Code that is compiled conditionally is for tests or tracing. Deprecated code only forwards.
fn is_excluded(attrs: &[Attribute]) -> bool {
    attrs.iter().any(|attr| attr.path().is_ident("cfg") || attr.path().is_ident("deprecated"))
}

impl Visit<'_> for Collector {
    fn visit_item(&mut self, item: &syn::Item) {
        match item {
            syn::Item::Fn(item) => self.visit_function(&item.attrs, &item.sig, &item.block),
            syn::Item::Mod(syn::ItemMod { attrs, .. })
            | syn::Item::Impl(syn::ItemImpl { attrs, .. })
                if !is_excluded(attrs) =>
            {
                visit::visit_item(self, item);
            }
            _ => {}
        }
    }

    fn visit_impl_item_fn(&mut self, item: &syn::ImplItemFn) {
        self.visit_function(&item.attrs, &item.sig, &item.block);
    }

    /// An array's length must be constant.
    fn visit_type(&mut self, _: &syn::Type) {}

    fn visit_expr_repeat(&mut self, _: &syn::ExprRepeat) {}

    fn visit_stmt(&mut self, statement: &Stmt) {
        if let Stmt::Expr(expr, Some(_)) = statement
            && !matches!(expr, Expr::Return(_) | Expr::Break(_) | Expr::Continue(_))
        {
            self.add(Mutation::DeleteStatement, statement, None);
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        arm.guard.iter().for_each(|(_, guard)| self.add_condition(guard));
        visit::visit_arm(self, arm);
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            Expr::If(syn::ExprIf { cond, .. }) | Expr::While(syn::ExprWhile { cond, .. }) => {
                self.add_condition(cond);
            }
            Expr::Binary(binary) if !binds(expr) => {
                let left = binary.left.span().byte_range();
                let right = binary.right.span().byte_range();
                let mutation = match binary.op {
                    BinOp::Lt(_) | BinOp::Le(_) | BinOp::Gt(_) | BinOp::Ge(_) => {
                        Some(Mutation::MoveBoundary(left, right))
                    }
                    BinOp::Eq(_) | BinOp::Ne(_) => Some(Mutation::SwapEquality),
                    BinOp::And(_) | BinOp::Or(_) => Some(Mutation::SwapLogic(left, right)),
                    BinOp::Add(_) | BinOp::Sub(_) | BinOp::AddAssign(_) | BinOp::SubAssign(_) => {
                        Some(Mutation::SwapArithmetic(left, right))
                    }
                    _ => None,
                };
                mutation
                    .into_iter()
                    .for_each(|mutation| self.add(mutation, expr, Some(&binary.op)));
            }
            _ => {}
        }
        visit::visit_expr(self, expr);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
        const SIZE: usize = 1 + 1;
        fn f(a: u8, b: Option<u8>) -> bool {
            let mut c = [0; SIZE + 1];
            if let Some(b) = b && a < b { c[0] += b; return true; }
            a == 1 || a > 7
        }
        #[cfg(test)]
        mod tests { fn g() { h(); } }";

    #[test]
    fn lists_each_kind_outside_of_tests_and_constants() {
        let found: Vec<String> = list(SOURCE).unwrap().iter().map(|c| c.describe(SOURCE)).collect();
        let expected = [
            "negate `a < b`",
            "move < in `a < b`",
            "delete `c[0] += b;`",
            "swap += in `c[0] += b`",
            "swap || in `a == 1 || a > 7`",
            "swap == in `a == 1`",
            "move > in `a > 7`",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn every_replacement_parses_in_its_place() {
        for candidate in list(SOURCE).unwrap() {
            let mut mutated = SOURCE.to_owned();
            mutated.replace_range(candidate.bytes.clone(), &candidate.replacement(SOURCE, 3));
            assert!(mutated.contains("is_on(3)") && syn::parse_file(&mutated).is_ok(), "{mutated}");
        }
    }
}
