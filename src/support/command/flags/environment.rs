//! The environment variables of global flags. clap would let a flag override its variable, where
//! etcd's tools refuse the two together.

use norn_go as go;

use super::line::CommandLine;
use super::spec::{CliSpec, Flag};
use crate::exit::{self, CommandError, CommandResult};
use crate::log;

impl CliSpec {
    /// The environment variables with this program's prefix, for [`parse`](Self::parse).
    ///
    /// # Errors
    /// The variable of a flag is not UTF-8.
    pub fn env_vars(&self) -> CommandResult<Vec<(String, String)>> {
        go::env_vars(self.env_prefix, |name| self.has_variable(name)).or_else(exit::bad_args)
    }

    fn variable(&self, flag: &Flag) -> String {
        format!("{}{}", self.env_prefix, flag.name.to_ascii_uppercase().replace('-', "_"))
    }

    fn has_variable(&self, name: &str) -> bool {
        self.globals.iter().any(|flag| self.variable(flag) == name)
    }

    pub(super) fn apply_env(
        &self,
        line: &mut CommandLine,
        env: &[(String, String)],
    ) -> CommandResult {
        for flag in self.globals {
            let name = self.variable(flag);
            let Some((_, value)) = env.iter().find(|(variable, _)| *variable == name) else {
                continue;
            };
            if line.is_set(flag.name) {
                log::line(
                    "fatal",
                    "",
                    "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))",
                    &[("environment-variable", &name)],
                );
                return Err(CommandError::new(exit::ERROR, ""));
            }

            // A Kubernetes secret passes on a whole file, with its line ending.
            let value = go::text::single_line(value).unwrap_or(value);
            if !value.is_empty() {
                line.set(flag, value).map_err(|error| {
                    CommandError::new(
                        exit::ERROR,
                        format!(
                            "invalid value {} for {name}: {error}",
                            go::quote(value.as_bytes())
                        ),
                    )
                })?;
            }
        }

        for (name, _) in env {
            let Some(bare) = name.strip_prefix(self.env_prefix) else { continue };
            let is_for_watch =
                line.path == ["watch"] && matches!(bare, "WATCH_KEY" | "WATCH_RANGE_END");
            if !is_for_watch && !self.has_variable(name) {
                // The value is not logged, because a misspelt variable may hold a password.
                let fields = [("environment-variable", name.as_str())];
                log::line("warn", "", "unrecognized environment variable", &fields);
            }
        }
        Ok(())
    }
}
