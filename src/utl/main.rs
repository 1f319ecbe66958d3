//! `nornutl`: etcdutl's commands, flags, output and exit codes, for data of Norn and of etcd.

use norn_command::exit::CommandResult;
use norn_command::flags::ParseOutcome;
use norn_utl::cli::flag_defaults::cli_spec;
use norn_utl::commands::{Context, run};

fn main() {
    // Commands decode and replay the log, for which the main thread's stack may be too small.
    let builder = std::thread::Builder::new().stack_size(norn_node::APPLY_STACK_BYTES);
    let program = builder.spawn(|| norn_command::program::run("nornutl", "etcdutl", start));

    let Err(panic) = program.expect("failed to spawn the program's thread").join();
    std::panic::resume_unwind(panic);
}

fn start(program: &str, words: &[String]) -> CommandResult {
    norn_command::temporary::remove_on_abnormal_exit();
    let grammar = cli_spec(program);
    match grammar.parse(words, &[])? {
        ParseOutcome::Help(text) => {
            print!("{text}");
            Ok(())
        }
        ParseOutcome::Run(line) => run(&Context { grammar, line }),
    }
}
