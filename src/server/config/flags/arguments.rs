//! Splits a command line into flags and their values, for the server and for the proxies. The
//! callers look up the flags and word the errors, because etcd's commands differ in both.

use super::FlagKind;

/// How a command spells its flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    /// Go's package `flag`, as in the server: a flag has one dash or two, and `--` ends the flags.
    Go,
    /// Cobra, as in the proxies: a flag has two dashes.
    Cobra,
}

/// An argument at whose position a flag was expected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UnexpectedArgument<'a> {
    /// The argument does not begin like a flag. No command takes positional arguments.
    NotAFlag(&'a str),
    /// The argument has too many dashes, or no name. Only [`Syntax::Go`] reports this.
    Malformed(&'a str),
}

/// A flag as it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FlagArgument<'a> {
    pub(crate) name: &'a str,
    /// The text after `=`.
    inline_value: Option<&'a str>,
}

/// The arguments that have not been parsed yet.
pub(crate) struct Arguments<'a> {
    syntax: Syntax,
    rest: std::slice::Iter<'a, String>,
}

impl<'a> Arguments<'a> {
    pub(crate) fn new(syntax: Syntax, args: &'a [String]) -> Arguments<'a> {
        Arguments { syntax, rest: args.iter() }
    }

    /// Takes the next flag, or returns `None` at the end of the command line.
    pub(crate) fn next_flag(&mut self) -> Result<Option<FlagArgument<'a>>, UnexpectedArgument<'a>> {
        let Some(arg) = self.rest.next() else { return Ok(None) };

        // `--` ends the flags, and nothing may follow them.
        if self.syntax == Syntax::Go && arg == "--" {
            return match self.rest.next() {
                Some(positional) => Err(UnexpectedArgument::NotAFlag(positional)),
                None => Ok(None),
            };
        }

        let text = self.strip_dashes(arg)?;
        Ok(Some(match text.split_once('=') {
            Some((name, value)) => FlagArgument { name, inline_value: Some(value) },
            None => FlagArgument { name: text, inline_value: None },
        }))
    }

    fn strip_dashes(&self, arg: &'a str) -> Result<&'a str, UnexpectedArgument<'a>> {
        if self.syntax == Syntax::Cobra {
            return arg.strip_prefix("--").ok_or(UnexpectedArgument::NotAFlag(arg));
        }

        match arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) {
            None | Some("") => Err(UnexpectedArgument::NotAFlag(arg)),
            Some(text) if text.starts_with(['-', '=']) => Err(UnexpectedArgument::Malformed(arg)),
            Some(text) => Ok(text),
        }
    }

    /// Takes the value of the flag that [`next_flag`](Self::next_flag) has just returned, or
    /// returns `None` if the value is missing. A boolean flag never takes the next argument.
    pub(crate) fn value_of(&mut self, flag: FlagArgument<'a>, kind: FlagKind) -> Option<String> {
        match flag.inline_value {
            Some(value) => Some(value.to_owned()),
            None if kind == FlagKind::Bool => Some("true".to_owned()),
            None => self.rest.next().cloned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::UnexpectedArgument::{Malformed, NotAFlag};
    use super::*;

    #[test]
    fn syntaxes_differ_in_their_dashes() {
        for (syntax, line, expected) in [
            (Syntax::Go, "-name=a", Ok(Some("name"))),
            (Syntax::Go, "--name a", Ok(Some("name"))),
            (Syntax::Go, "--", Ok(None)),
            (Syntax::Go, "-- --name", Err(NotAFlag("--name"))),
            (Syntax::Go, "-", Err(NotAFlag("-"))),
            (Syntax::Go, "---name", Err(Malformed("---name"))),
            (Syntax::Go, "-=a", Err(Malformed("-=a"))),
            (Syntax::Cobra, "--name=a", Ok(Some("name"))),
            (Syntax::Cobra, "-name", Err(NotAFlag("-name"))),
            (Syntax::Cobra, "---name", Ok(Some("-name"))),
        ] {
            let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let first = Arguments::new(syntax, &args).next_flag();
            let name = first.map(|flag| flag.map(|flag| flag.name));
            assert_eq!(name, expected, "{syntax:?} {line}");
        }
    }
}
