//! Files and standard input as editors and shells save them.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::command::{Output, finish, nornctl_path, run};
use norn_tests::poll::until;
use norn_tests::{Server, ServerSetup};

use crate::security::tls::{cert_flags, prepare_tls_server, run_ctl};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The text as Windows PowerShell saves it.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Runs `nornctl` with arguments that are separated by commas, and with a file as its input.
fn nornctl(server: &Server, args: &str, input: &[u8]) -> Output {
    let path = server.dir().join("input");
    fs::write(&path, input).unwrap();

    let mut command = Command::new(nornctl_path());
    command.args(["--endpoints", &server.client_url()]).args(args.split(','));
    command.stdin(File::open(path).unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());

    finish(command.spawn().unwrap(), TIMEOUT, args)
}

fn prepare_with_password_file(content: &[u8]) -> Server {
    let mut server = Server::prepare(ServerSetup::default().flag("--bcrypt-cost=4"));
    let path = server.dir().join("password");
    fs::write(&path, content).unwrap();

    server.setup.flags.push(format!("--initial-root-password-file={}", path.display()));
    server
}

#[test]
fn member_and_nornctl_read_the_same_password_from_a_file() {
    for file in [b"secret\n\n".to_vec(), "\u{feff}secret\r\n".into(), utf16("secret\n\n")] {
        let mut server = prepare_with_password_file(&file);
        server.try_start().unwrap();

        nornctl(&server, "--user,root:secret,get,k", b"").ok();
        nornctl(&server, "--user,root,get,k", &file).ok();

        // A Kubernetes secret passes on the whole file.
        if let Ok(whole) = str::from_utf8(&file) {
            let mut command = Command::new(nornctl_path());
            command.args(["--endpoints", &server.client_url(), "--user", "root", "get", "k"]);
            run(command.env("ETCDCTL_PASSWORD", whole), TIMEOUT).ok();
        }
    }
}

#[test]
fn passwords_with_invisible_characters_keep_working() {
    let mut server = prepare_with_password_file(b"secret \n");
    server.try_start().unwrap();
    server.wait_log("begins or ends with white space");
    assert!(!nornctl(&server, "--user,root:secret,get,k", b"").status.success());

    // A flag passes on a password exactly.
    nornctl(&server, "--user,root:secret ,user,add,old:\u{feff}word", b"").ok();
    nornctl(&server, "--user,old:\u{feff}word,user,get,old", b"").ok();
}

#[test]
fn password_in_a_code_page_or_in_unmarked_utf16_is_refused_with_the_cause() {
    for file in [b"caf\xe9\n", &utf16("secret\n")[2..]] {
        let reason = prepare_with_password_file(file).try_start().unwrap_err().reason;
        assert!(reason.contains("password: line 1 is not valid UTF-8"), "{reason}");

        let added = nornctl(&Server::start(), "user,add,ann,--interactive=false", file);
        assert!(added.stderr.contains("not valid UTF-8"), "{added:?}");
    }
}

#[test]
fn new_passwords_are_read_from_utf16() {
    let mut server = prepare_with_password_file(b"secret");
    server.try_start().unwrap();

    nornctl(&server, "--user,root,user,add,ann", &utf16("secret\nпароль\nпароль\n")).ok();
    nornctl(&server, "--user,ann:пароль,user,get,ann", b"").ok();

    nornctl(&server, "--user,root:secret,user,passwd,ann,--interactive=false", &utf16("new\n"))
        .ok();
    nornctl(&server, "--user,ann:new,user,get,ann", b"").ok();

    // The value that follows a password is not text.
    nornctl(&server, "--user,root,put,k", &[&utf16("secret\n")[..], b"\xff\xfe\0"].concat()).ok();
    let value = nornctl(&server, "--user,root:secret,get,k,--hex,--print-value-only", b"");
    assert_eq!(value.ok(), "\\xff\\xfe\\x00\n");
}

#[test]
fn commands_are_decoded_and_values_are_not() {
    let server = Server::start();

    let value = "\u{feff}value\r\n\n";
    nornctl(&server, "put,k", value.as_bytes()).ok();
    assert_eq!(nornctl(&server, "get,k,--print-value-only", b"").ok(), format!("{value}\n"));

    nornctl(&server, "txn", &utf16("\nput é ü\n\n\n")).ok();
    assert_eq!(nornctl(&server, "get,é,--print-value-only", b"").ok(), "ü\n");

    let watch = nornctl(&server, "watch,-i", &utf16("watch k --nonsense\n"));
    assert!(watch.stderr.contains("unknown flag: --nonsense"), "{watch:?}");

    let watch = nornctl(&server, "watch,-i", b"watch caf\xe9\n");
    assert!(watch.stderr.contains("line 1 is not valid UTF-8"), "{watch:?}");
}

#[test]
fn certificates_are_read_from_utf16_and_from_concatenated_files() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let other = TestCa::new(dir.path(), "other");
    let read = |path: &str| fs::read_to_string(path).unwrap();

    let pair = ours.issue("server");
    for path in [&pair.cert, &pair.key] {
        fs::write(path, utf16(&read(path))).unwrap();
    }
    fs::write(&ours.file, format!("{}\u{feff}{}", read(&other.file), read(&ours.file))).unwrap();

    let mut server = prepare_tls_server(cert_flags(&pair));
    server.launch();
    server.wait_ready();
    run_ctl(nornctl_path(), &server, &ours.file, None, &["get", "k"]).ok();
}

/// The test's child has no controlling terminal after `setsid`, as under `su -c`.
#[test]
fn password_is_read_without_echo_from_a_terminal_that_does_not_control_the_process() {
    use std::io::{BufRead as _, BufReader, Write as _};

    use rustix::fs::{Mode, OFlags};
    use rustix::pty::{self, OpenptFlags};
    use rustix::termios::{LocalModes, tcgetattr};

    let mut server = prepare_with_password_file(b"with\ttab");
    server.try_start().unwrap();

    let keyboard =
        pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    pty::unlockpt(&keyboard).unwrap();
    let name = pty::ptsname(&keyboard, Vec::new()).unwrap();
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let terminal = rustix::fs::open(&name, flags, Mode::empty()).unwrap();
    let has_echo = || tcgetattr(&terminal).unwrap().local_modes.contains(LocalModes::ECHO);

    let mut command = Command::new("setsid");
    command.arg("--wait").arg(nornctl_path());
    command.args(["--endpoints", &server.client_url(), "--user", "root", "put", "k", "v"]);
    command.stdin(terminal.try_clone().unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();

    until("the echo is off", TIMEOUT, || (!has_echo()).then_some(()));
    let mut keyboard = File::from(keyboard);
    keyboard.write_all(b"with\ttab\n").unwrap();

    assert_eq!(finish(child, TIMEOUT, "nornctl").ok(), "Password: OK\n");
    assert!(has_echo());

    let mut echoed = String::new();
    BufReader::new(&keyboard).read_line(&mut echoed).unwrap();
    assert_eq!(echoed, "\r\n");

    let child = command.spawn().unwrap();
    until("the echo is off again", TIMEOUT, || (!has_echo()).then_some(()));
    keyboard.write_all(b"\x03").unwrap();

    assert!(!finish(child, TIMEOUT, "nornctl").status.success());
    assert!(has_echo(), "Ctrl-C leaves the echo off");
}
