//! Decides what a container runs. This is a pure function: it only reads, and only through
//! [`FileSystem`].

use std::ffi::OsString;

use super::bitnami::{self, Bitnami};
use super::bitnami_jobs;
use super::data_dir::{BITNAMI_DATA_DIR, DataDir, NORN_DATA_DIR, Placement};
use super::error::Refusal;
use super::files::FileSystem;
use super::invocation::{Image, Invocation};
use super::mounts::Mounts;
use super::plan::{ETCD, NORND, Plan, ServerStart};
use super::settings::{self, Settings};

/// The ways to ask for the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerCommand {
    /// The container has no command, or only flags.
    Implicit,
    /// The command is `etcd` or `nornd`.
    Named(&'static str),
    /// The command is the start script of Bitnami's image.
    BitnamiScript,
}

pub(super) fn decide(invocation: &Invocation, files: &dyn FileSystem) -> Result<Plan, Refusal> {
    let arguments = &invocation.arguments[..];
    let server = |command, arguments| decide_server(invocation, files, command, arguments);

    match (invocation.image, invocation.script.as_str(), arguments) {
        (_, ETCD, _) => server(ServerCommand::Named(ETCD), arguments),
        (Image::DropIn, "run.sh", _) => server(ServerCommand::BitnamiScript, arguments),
        (Image::DropIn, "healthcheck.sh", _) => bitnami_jobs::health_check(invocation, files),
        (Image::DropIn, "snapshot.sh", _) => bitnami_jobs::snapshot(invocation, files),
        (_, _, [first, rest @ ..]) if first == NORND || first == "/usr/bin/nornd" => {
            server(ServerCommand::Named(NORND), rest)
        }
        (_, _, [first, rest @ ..]) if !is_for_server(first) => {
            Ok(other_command(invocation, files, first, rest))
        }
        _ => server(ServerCommand::Implicit, arguments),
    }
}

fn is_for_server(argument: &OsString) -> bool {
    argument.is_empty()
        || argument.as_encoded_bytes().starts_with(b"-")
        || settings::is_proxy_command(argument)
}

fn other_command(
    invocation: &Invocation,
    files: &dyn FileSystem,
    program: &OsString,
    arguments: &[OsString],
) -> Plan {
    let mut variables = invocation.variables.clone();

    // A backup job for Bitnami's image may read ETCD_ROOT_PASSWORD, and set only its file. A file
    // that cannot be read must not keep the user from running a shell to find out why.
    if invocation.image == Image::DropIn {
        let _ = bitnami::read_variable_files(&mut variables, files);
    }

    Plan::Command { program: program.clone(), arguments: arguments.to_vec(), variables }
}

fn decide_server(
    invocation: &Invocation,
    files: &dyn FileSystem,
    command: ServerCommand,
    arguments: &[OsString],
) -> Result<Plan, Refusal> {
    // In the images that the drop-in image replaces, the process is always `etcd`.
    let process_name = match (command, invocation.image) {
        (ServerCommand::Named(name), _) => name,
        (_, Image::DropIn) => ETCD,
        (_, Image::Default) => NORND,
    };

    let mut start = ServerStart {
        warnings: Vec::new(),
        user: None,
        marker: None,
        restore: None,
        root_password: None,
        process_name,
        arguments: arguments.to_vec(),
        variables: invocation.variables.clone(),
    };

    if settings::starts_member(arguments) {
        let member = Member { invocation, files, mounts: &Mounts::read(files)? };
        match (invocation.image, command) {
            (Image::Default, _) => member.prepare_default(&mut start, command)?,
            (Image::DropIn, _) => member.prepare_drop_in(&mut start, command)?,
        }
    }

    Ok(Plan::Server(Box::new(start)))
}

/// The surroundings of a member that is about to start.
struct Member<'a> {
    invocation: &'a Invocation,
    files: &'a dyn FileSystem,
    mounts: &'a Mounts,
}

impl Member<'_> {
    fn prepare_default(
        &self,
        start: &mut ServerStart,
        command: ServerCommand,
    ) -> Result<(), Refusal> {
        bitnami::read_variable_file(&mut start.variables, bitnami::ROOT_PASSWORD, self.files)?;

        let default_data_dir = (command == ServerCommand::Implicit).then_some(NORN_DATA_DIR);
        self.prepare_without_start_script(start, default_data_dir)
    }

    /// A root password applies here too, because most guides to etcd in containers set one.
    fn prepare_without_start_script(
        &self,
        start: &mut ServerStart,
        default_data_dir: Option<&str>,
    ) -> Result<(), Refusal> {
        let data_dir = self.apply_defaults(start, default_data_dir)?;
        if !bitnami::mentions_authentication(&start.variables) {
            return Ok(());
        }

        let settings = Settings::read(&start.arguments, &start.variables, self.files);
        let member = settings.as_ref().zip(data_dir.as_ref().map(|data_dir| &*data_dir.path));
        self.bitnami().choose_authentication(start, member, false)
    }

    fn bitnami(&self) -> Bitnami<'_> {
        Bitnami { invocation: self.invocation, files: self.files, mounts: self.mounts }
    }

    fn prepare_drop_in(
        &self,
        start: &mut ServerStart,
        command: ServerCommand,
    ) -> Result<(), Refusal> {
        bitnami::read_variable_files(&mut start.variables, self.files)?;

        // etcd's image can use one of Bitnami's volumes only if a setting names the directory. It
        // has neither Bitnami's start script nor Norn's flag for a password.
        let given = Settings::read(&start.arguments, &start.variables, self.files);
        let names_data_dir = given.as_ref().is_some_and(|given| given.get("data-dir").is_some());
        let is_for_etcd = names_data_dir
            && !bitnami::expects_start_script(&start.variables)
            && !given.is_some_and(|given| given.has_own_flag(bitnami::PASSWORD_FLAG));

        let has_variables = bitnami::has_variables(&self.invocation.variables);
        let has_mounts = bitnami::has_mounts(self.mounts);

        let is_for_bitnami = match command {
            ServerCommand::BitnamiScript => true,
            ServerCommand::Named(_) => has_variables || has_mounts,
            // Without its variables, Bitnami's start script would have refused these settings.
            ServerCommand::Implicit => has_variables || (has_mounts && !is_for_etcd),
        };
        if !is_for_bitnami {
            return self.prepare_without_start_script(start, None);
        }

        let bitnami = self.bitnami();

        // Bitnami's image runs its start script only for its own command.
        let runs_start_script = !matches!(command, ServerCommand::Named(_));
        if runs_start_script {
            bitnami.choose_config_file(start)?;
        }

        let is_data_dir_ignored = bitnami.reconcile_data_dir(start)?;
        let data_dir = self.apply_defaults(start, Some(BITNAMI_DATA_DIR))?;
        let settings = Settings::read(&start.arguments, &start.variables, self.files);
        let member = settings.as_ref().zip(data_dir.as_ref().map(|data_dir| &*data_dir.path));

        if let Some((settings, data_dir)) = member {
            start.user = bitnami.choose_user(settings, data_dir);
        }
        if runs_start_script {
            let may_be_for_etcd =
                command == ServerCommand::Implicit && names_data_dir && !is_data_dir_ignored;
            bitnami.choose_authentication(start, member, may_be_for_etcd)?;
            bitnami.choose_restore(start, member)?;
        } else if bitnami::mentions_authentication(&start.variables) {
            // With this command, both of the other images have ignored the password.
            bitnami.choose_authentication(start, member, true)?;
        }
        Ok(())
    }

    /// Chooses the data directory. An image that has a default for it also listens for clients on
    /// all addresses. Returns `None`, and changes nothing, if the settings cannot be read.
    fn apply_defaults(
        &self,
        start: &mut ServerStart,
        default_data_dir: Option<&str>,
    ) -> Result<Option<DataDir>, Refusal> {
        let Some(settings) = Settings::read(&start.arguments, &start.variables, self.files) else {
            return Ok(None);
        };

        let placement = Placement {
            files: self.files,
            mounts: self.mounts,
            settings: &settings,
            working_dir: &self.invocation.working_dir,
        };
        let data_dir = placement.choose(default_data_dir)?;
        if data_dir.needs_setting {
            start.variables.set("ETCD_DATA_DIR", &data_dir.path);
        }

        if default_data_dir.is_some() && settings.config_file().is_none() {
            listen_on_all_addresses(start, &settings);
        }
        Ok(Some(data_dir))
    }
}

/// The server rejects a setting that is both a flag and a variable, even if the variable is empty.
fn listen_on_all_addresses(start: &mut ServerStart, settings: &Settings) {
    if !settings.values().is_set("listen-client-urls") {
        start.variables.set("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379");
    }

    // A listener requires this flag. The empty value leaves the choice to the server, which knows
    // the member's entry in the list, or else the container's address.
    if !settings.values().is_set("advertise-client-urls") {
        start.variables.remove("ETCD_ADVERTISE_CLIENT_URLS");
        start.arguments.insert(0, "--advertise-client-urls=".into());
    }
}
