//! Shell completion. The scripts query the program for candidates, so they contain no commands or
//! flags.

use crate::exit::CommandResult;
use crate::flags::{CliSpec, CommandLine, CommandSpec};

/// The hidden command that the scripts call, followed by the words up to the cursor. The last word
/// may be empty.
pub const COMPLETE_COMMAND: &str = "__complete";

pub const SHELLS: &[&str] = &["bash", "fish", "powershell", "zsh"];

/// Candidates for the last word. Each line has one, then a tab and its description.
pub fn candidates(grammar: &CliSpec, words: &[String]) -> String {
    let Some((last, before)) = words.split_last() else { return String::new() };
    let mut found: Option<&CommandSpec> = None;
    for word in before.iter().filter(|word| !word.starts_with('-')) {
        let subs = found.map_or(grammar.commands, |spec| spec.subs);
        found = subs.iter().find(|spec| spec.name == word).or(found);
    }

    let mut rows: Vec<(String, &str)> = if last.starts_with('-') {
        let own = found.map_or(&[][..], |spec| spec.flags);
        own.iter()
            .chain(grammar.globals)
            .map(|flag| (format!("--{}", flag.name), flag.about))
            .collect()
    } else if found.is_some_and(|spec| spec.name == "completion") {
        SHELLS.iter().map(|shell| ((*shell).to_owned(), "")).collect()
    } else {
        let subs = found.map_or(grammar.commands, |spec| spec.subs);
        subs.iter().map(|spec| (spec.name.to_owned(), spec.about)).collect()
    };

    rows.retain(|(word, _)| word.starts_with(last.as_str()));
    rows.iter().map(|(word, about)| format!("{word}\t{about}\n")).collect()
}

/// Runs the command `completion`.
///
/// # Errors
/// The argument is not the name of a known shell.
pub fn run(grammar: &CliSpec, line: &CommandLine) -> CommandResult {
    match &line.args[..] {
        [shell] => {
            print!("{}", script(&grammar.program, shell)?);
            Ok(())
        }
        args => crate::exit::failed(format!("accepts 1 arg(s), received {}", args.len())),
    }
}

/// Returns the completion script for a shell.
///
/// # Errors
/// The shell is not supported.
pub fn script(program: &str, shell: &str) -> CommandResult<String> {
    let template = match shell {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        "powershell" => POWERSHELL,
        _ => {
            return crate::exit::failed(format!(
                "invalid argument {shell:?} for \"{program} completion\""
            ));
        }
    };
    Ok(template.replace("PROGRAM", program).replace("ASK", COMPLETE_COMMAND))
}

const BASH: &str = r#"# source <(PROGRAM completion bash)
_PROGRAM() {
  local line
  COMPREPLY=()
  while IFS= read -r line; do
    COMPREPLY+=("${line%%$'\t'*}")
  done < <("${COMP_WORDS[0]}" ASK "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
}
complete -o default -F _PROGRAM PROGRAM
"#;

const ZSH: &str = r#"#compdef PROGRAM
# source <(PROGRAM completion zsh)
_PROGRAM() {
  local -a found
  found=(${(f)"$("${words[1]}" ASK "${(@)words[2,CURRENT]}" 2>/dev/null)"})
  found=(${found//:/\\:})
  found=(${found/$'\t'/:})
  if (( $#found )); then
    _describe 'PROGRAM' found
  else
    _files
  fi
}
compdef _PROGRAM PROGRAM
"#;

const FISH: &str = r"# PROGRAM completion fish | source
function __PROGRAM_candidates
  set -l words (commandline -opc) (commandline -ct)
  $words[1] ASK $words[2..-1] 2>/dev/null
end
complete -c PROGRAM -a '(__PROGRAM_candidates)'
";

const POWERSHELL: &str = r"# PROGRAM completion powershell | Out-String | Invoke-Expression
Register-ArgumentCompleter -Native -CommandName PROGRAM -ScriptBlock {
  param($word, $line, $cursor)
  $words = @($line.CommandElements | Select-Object -Skip 1 | ForEach-Object { $_.ToString() })
  if ($word -eq '') { $words += '' }
  PROGRAM ASK @words 2>$null | ForEach-Object {
    $found, $about = $_ -split [char]9, 2
    if (-not $about) { $about = $found }
    [System.Management.Automation.CompletionResult]::new($found, $found, 'ParameterValue', $about)
  }
}
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shell_has_a_script() {
        for shell in SHELLS {
            let script = script("nornctl", shell).unwrap();
            assert!(script.contains("nornctl __complete") || script.contains(" __complete "));
        }
        assert!(script("nornctl", "tcsh").is_err());
    }
}
