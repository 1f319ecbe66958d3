//! `nornd`: etcd's command line on Norn's engine.

#[cfg(target_os = "linux")]
mod container;

use norn_go as go;
use norn_go::hide_user_info;
use norn_server::config::file::{self as config_file, ConfigFileError};
use norn_server::config::flags::removed::removed_flag_advice;
use norn_server::config::flags::{self, FlagValues, FlagsError, ParseArgsError};
use norn_server::config::{MemberConfig, default_host};
use norn_server::log::{Level, Log, LogError, Value};
use norn_server::panic_hook;
use norn_server::platform::open_files;
use norn_server::proxies::{grpc_proxy, tcp_gateway};
use norn_server::serve::{self, ProcessExit};

/// Requests make many small allocations of mixed sizes on one thread. glibc's allocator takes an
/// eighth of the server's time for them, and this one a third of that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    #[cfg(target_os = "linux")]
    {
        container::run_if_entry_point();
        container::name_process();
    }

    // The hooks are installed in this order so that a closed pipe is recognized before it counts as
    // a panic.
    panic_hook::install();
    go::exit_on_broken_pipe();
    go::ignore_unused_signals();
    disable_huge_pages();

    let input = go::utf8_arguments().and_then(|args| Ok((args, flags::environment()?)));
    let exit = match input {
        Ok((args, variables)) => run(&args, variables),
        Err(error) => {
            eprintln!("{error}");
            ProcessExit::Code(2)
        }
    };

    match exit {
        ProcessExit::Code(code) => std::process::exit(code),
        ProcessExit::Signal(signal) => {
            // This call returns only if the signal cannot end the process.
            let _ = signal_hook::low_level::emulate_default_handler(signal);
            std::process::exit(0);
        }
    }
}

/// Disables transparent huge pages. The first touch of a huge page costs as much as that of 512
/// small pages. On a virtual machine with overcommitted memory it took five milliseconds, in which
/// no client was served. Huge pages had no measurable benefit.
fn disable_huge_pages() {
    // Old kernels do not know this call. Then huge pages stay on.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Runs the command that `args` name. The first argument is the name of the program.
fn run(args: &[String], variables: Vec<(String, String)>) -> ProcessExit {
    if let [_, command, rest @ ..] = args {
        match command.as_str() {
            "gateway" => return ProcessExit::Code(tcp_gateway::run(rest)),
            "grpc-proxy" => return ProcessExit::Code(grpc_proxy::run(rest)),
            _ => {}
        }
    }

    go::exit_on_signals_as_init(go::Handled::Shutdown);
    let values = match flags::parse_args(&args[1..], variables) {
        Ok(values) => values,
        Err(ParseArgsError::Invalid(FlagsError::Usage(text))) => return usage_error(&text, None),
        Err(ParseArgsError::Invalid(FlagsError::Help)) => {
            print!("{}", flags::usage());
            return ProcessExit::Code(0);
        }
        Err(ParseArgsError::Invalid(flags_error)) => return log_flags_error(&flags_error, args),
        Err(ref error @ ParseArgsError::Unknown { ref name }) => {
            let suggestion = || flags::nearest(name).map(|flag| format!("Did you mean --{flag}?"));
            return usage_error(&error.to_string(), removed_flag_advice(name).or_else(suggestion));
        }
    };

    if values.bool("version") {
        print_version();
        return ProcessExit::Code(0);
    }

    let (values, file) = match values.text("config-file") {
        "" => (values, None),
        path => match config_file::load(path, &values) {
            Ok(loaded) => (loaded, Some(path.to_owned())),
            Err(ConfigFileError::Verify(error)) => {
                return log_flags_error(&FlagsError::Verify(error), args);
            }
            Err(ConfigFileError::Line(text)) => {
                eprintln!("{}", hide_user_info(&text));
                return ProcessExit::Code(1);
            }
        },
    };

    let text = |name| values.text(name);
    let rotation = values.bool("enable-log-rotation").then(|| text("log-rotation-config-json"));
    let opened = Log::open(text("log-level"), text("log-format"), text("log-outputs"), rotation);
    let log = match opened {
        Ok(log) => log,
        Err(error) => {
            eprintln!("{error}");
            let code = if matches!(error, LogError::UnknownLevel(_)) { 2 } else { 1 };
            return ProcessExit::Code(code);
        }
    };
    panic_hook::log_to(&log);

    let Some(mut config) = configure(&values, file.as_ref(), args, &log) else {
        return ProcessExit::Code(1);
    };
    config.connections_max = open_files::raise_limit();
    run_on_own_stack(config, log)
}

/// Runs the member on a thread whose stack suffices for every entry. The size of the main thread's
/// stack depends on the host's limits.
fn run_on_own_stack(config: MemberConfig, log: Log) -> ProcessExit {
    let builder = std::thread::Builder::new().stack_size(norn_node::APPLY_STACK_BYTES);
    let run = move || log.run_non_blocking(|| serve::run_member(config, log.clone()));

    match builder.spawn(run) {
        Ok(member) => member.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(error) => {
            eprintln!("cannot start the member's thread: {error}");
            ProcessExit::Code(1)
        }
    }
}

fn print_version() {
    println!("etcd Version: {}", norn_node::SERVER_VERSION);
    println!("Git SHA: norn-{}", env!("CARGO_PKG_VERSION"));
    println!("Go Version: none (Norn {}, Rust)", env!("CARGO_PKG_VERSION"));
    let go_os = if cfg!(target_os = "macos") { "darwin" } else { std::env::consts::OS };
    println!("Go OS/Arch: {go_os}/{}", norn_server::go_arch());
    println!("Norn Commit: {}", norn_server::COMMIT);
}

/// Validates the flags, and logs them with all warnings. Returns `None` if they are invalid.
fn configure(
    values: &FlagValues,
    file: Option<&String>,
    args: &[String],
    log: &Log,
) -> Option<MemberConfig> {
    values.log_notes(log);

    let host = default_host::detect();
    let config = MemberConfig::from_flags_with_host(values, host);
    if let Some(path) = file
        && config.is_ok()
    {
        let text = "loaded server configuration, other configuration command line flags and environment \
                    variables will be ignored if provided";
        log.info(text, &[("path", path.into())]);
    }
    log_arguments(log, args);

    let mut config = match config {
        Ok(config) => config,
        Err(error) => {
            log.warn("failed to verify flags", &[("error", (&error.to_string()).into())]);
            return None;
        }
    };

    for warning in &config.warnings {
        log.warn(warning, &[]);
    }

    if let Some(tracing) = &mut config.tracing {
        // Without these variables, the export would lack the TLS that they may ask for.
        let variables = match go::utf8_env_vars("OTEL_") {
            Ok(variables) => variables,
            Err(error) => {
                log.warn("failed to verify flags", &[("error", (&error.to_string()).into())]);
                return None;
            }
        };

        for error in &tracing.apply_env(variables) {
            log.warn(
                "a variable for the OpenTelemetry collector is ignored",
                &[("error", error.into())],
            );
        }
    }
    Some(config)
}

/// Logs the command line as etcd does, but without the password for the discovery service.
fn log_arguments(log: &Log, args: &[String]) {
    log.info("Running: ", &[("args", without_password(args).as_slice().into())]);
}

fn without_password(args: &[String]) -> Vec<String> {
    norn_server::log::arguments::hide(args, &["discovery-password"])
}

/// Logs a flag error that etcd reports through its log. The flags cannot be trusted, so the logger
/// uses its defaults.
fn log_flags_error(flags_error: &FlagsError, args: &[String]) -> ProcessExit {
    let Ok(log) = Log::open("info", "json", "default", None) else { return ProcessExit::Code(1) };

    match flags_error {
        FlagsError::Conflict(variable) => {
            let text = "conflicting environment variable is shadowed by corresponding command-line \
                        flag (either unset environment variable or disable flag))";
            let fields: [(&str, Value<'_>); 1] = [("environment-variable", variable.into())];
            log.line(Level::Fatal, None, text, &fields);
        }
        FlagsError::Verify(error) | FlagsError::Usage(error) => {
            log_arguments(&log, args);
            log.warn("failed to verify flags", &[("error", error.into())]);
        }
        FlagsError::Help => {}
    }
    ProcessExit::Code(1)
}

fn usage_error(message: &str, hint: Option<String>) -> ProcessExit {
    eprintln!("{}", hide_user_info(message));
    if let Some(hint) = hint {
        eprintln!("{hint}");
    }
    eprintln!("All flags are listed by --help.");
    ProcessExit::Code(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_not_logged() {
        let line = "nornd --discovery-password=a -discovery-password b=c --name=discovery-password";
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();

        assert_eq!(
            without_password(&args).join(" "),
            "nornd --discovery-password=**** -discovery-password **** --name=discovery-password"
        );
    }
}
