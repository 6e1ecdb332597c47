//! The command line of `node-agent`. clap shows the doc comments of the commands and options as their help.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, CommandFactory, Parser, Subcommand, ValueEnum, ValueHint};

use super::groups::{GROUPS, OF_UNITS};
use super::guest::GuestArgs;
use base::suggest::nearest;
use cli::help::{self, ExitCodes, Shell};
use cli::{Invocation, lossy_text, seconds_or};
use node::{Failure, Paths};
use upkeep::backup::at::When;
use upkeep::settings::change::CONFIRM_TIMEOUT_SECONDS;
use upkeep::upgrade::trial::DEFAULT_TRIAL_TIMEOUT;

/// Manages the identity of a node, its interface wg0, and the peers.
#[derive(Debug, Parser)]
#[command(
    name = "node-agent",
    after_help = "`node-agent COMMAND --help` says more, `node-agent --version` the version."
)]
pub(super) struct CommandLine {
    /// Use /etc, /var/lib and /run under DIR; processes, cgroups and interfaces remain those of the host.
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath, allow_hyphen_values = true)]
    #[arg(display_order = 100)]
    pub root: Option<PathBuf>,
    #[command(subcommand)]
    pub command: Command,
}

// An option that would be ignored conflicts with the others: the user would expect it to have an effect. The structs of
// arguments have no doc comments, because clap would show those instead of the description of the command.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum Command {
    /// Create the files of this node from the environment.
    ///
    /// Creates identity.json and the keyring if they are missing, updates node.yaml from the environment, and writes
    /// serf.json for gossip. Existing files are kept. A damaged one is reported, and not replaced.
    Init,
    /// Bring wg0 up or down.
    ///
    /// Brings the WireGuard interface up, and reports that to PID 1. If the kernel has no WireGuard, the command keeps
    /// running, and carries the packets in user space.
    Wg0 {
        /// Bring it down.
        #[arg(long)]
        down: bool,
        /// Use WireGuard in user space even if the kernel has it.
        #[arg(long, conflicts_with = "down")]
        userspace: bool,
        /// Only remove the firewall, which outlives the interface, from a host that is no longer a node.
        #[arg(long, conflicts_with_all = ["down", "userspace"])]
        remove_firewall: bool,
    },
    /// Configure lo and the addresses of a machine.
    ///
    /// Brings lo up, and gives the interface NODE_INTERFACE the address NODE_ADDRESS and the gateway NODE_GATEWAY.
    /// Without NODE_ADDRESS it sets what `network:` in node.yaml says.
    Network {
        /// Also print the interfaces that need an address by DHCP.
        #[arg(long)]
        dhcp: bool,
    },
    /// Check node.yaml, or change it on a machine.
    ///
    /// Prints every mistake of FILE with its line, and then exits with 78. Warns of keys that have no effect. Shows
    /// which logins the file allows, without the hash of the password. Without FILE it checks this node's own file: on
    /// a machine, the one that the next boot reads. '-' is standard input.
    ///
    /// On a machine, `config apply FILE` and `config edit` check a new file, show the difference, and apply it.
    /// A change that can cut you off is rolled back after two minutes, or by a reboot, unless you type `config
    /// confirm`.
    ///
    /// With --all they change cluster.yaml, which all machines share. Your SSH agent signs it, so log in with `ssh -A`.
    /// Without an agent, sign what `config statement FILE` prints with `ssh-keygen -Y sign -n clusteros-config`, and
    /// append the signature to FILE. `config export` prints cluster.yaml with its secrets. `config show` prints each
    /// setting of this node and its source, without secrets.
    Config(ConfigArgs),
    /// Move this node from a stick to a disk.
    ///
    /// For a machine that booted from a stick with clusteros.img. The command reboots the machine, and that boot moves
    /// the node to the disk. Afterwards, another PC that boots from the stick becomes a new node.
    Install {
        /// The disk, such as /dev/sda; without it the command lists the disks.
        #[arg(value_hint = ValueHint::FilePath)]
        disk: Option<OsString>,
        /// Install even if the disk has data. That data is lost.
        #[arg(long, requires = "disk")]
        erase: bool,
    },
    /// Return this machine to its previous image.
    ///
    /// Checks that the previous image accepts node.yaml, and reboots into it. If that trial boot fails, the machine
    /// returns to the present image. If a newer image is installed but not running, only removes that image.
    Rollback,
    /// Give a cloned machine its own identity.
    ///
    /// For a cloned virtual machine. Replaces the identity, the SSH host key and the generated name, sets the data of
    /// k3s aside, and reboots. The cluster's keys stay. The old files are kept in /var/lib/cluster-os/copied-ID.
    NewIdentity,
    /// Wipe this machine's data and keys.
    ///
    /// Shows what would be lost, and asks at a terminal. Then the machine reboots, and wipes its identity, the
    /// cluster's keys and its data partition. Its logins, its network settings and further disks stay. Unless it
    /// rejoins, it reads the whole partition to clear old secrets, which takes hours on a large hard disk.
    Reset(ResetArgs),
    /// Keep the peers of wg0 up to date.
    ///
    /// Runs until it is stopped. Makes each member of gossip with a valid record a peer of wg0, follows changes of the
    /// keyring, keeps the names of the mesh in /etc/hosts, and writes its report to /run/cluster-os/peers.json. The
    /// tunnels stay when it ends.
    Start,
    /// Prepare the host for k3s, then execute k3s.
    ///
    /// Checks the requirements of k3s, repairs what it can, writes the configuration of k3s, and executes k3s.
    /// NODE_K3S_IGNORE=NAME,... names requirements to ignore.
    K3s(K3sArgs),
    /// Print a kubeconfig for another computer.
    ///
    /// For a server of k3s. The file has the credentials of the cluster's admin, which last up to a year, and this
    /// server's LAN address, or the virtual IP if one is set. Keep it readable by its owner alone.
    Kubeconfig {
        /// Use the mesh address, for a computer in the mesh.
        #[arg(long)]
        mesh: bool,
    },
    /// Save or restore the datastore of Kubernetes.
    ///
    /// For a server of k3s. `save` writes a verified snapshot to FILE, or else among the snapshots of k3s. `verify`
    /// checks that FILE is whole, and that this cluster's token opens it.
    ///
    /// `restore` verifies FILE, and makes it the etcd of the cluster. The other servers stop k3s meanwhile, and then
    /// join again. Each server keeps its old data in /var/lib/rancher/k3s/server/db/etcd.before-ID. The restore goes on
    /// if the command ends, and after a reboot. If it fails, all servers continue with their old data.
    Etcd(EtcdArgs),
    /// Leave the cluster, and end gossip.
    ///
    /// This node closes its tunnels, and stays out until a `join` succeeds, also after a reboot.
    ///
    /// The unit gossip runs this as its stop command. In that role it leaves the cluster only when the whole node shuts
    /// down. When only the unit is stopped or restarted, the node stays in the cluster.
    Leave(Format),
    /// Show the identity of this node.
    ///
    /// It prints no secrets.
    Info(Format),
    /// Show the peers and their tunnels.
    ///
    /// Prints a line for each member: its addresses, its version, and whether its tunnel is connected, or why not.
    Peers(Format),
    /// Show this node, gossip and the peers.
    ///
    /// Shows the last report of `node-agent start`, with the present state of wg0. For a node that is alone it shows
    /// the addresses that are tried. On a machine it also shows the problems of its disk, configuration and network.
    Status {
        /// Print whether this node is healthy, including its mesh, firewall and k3s; exit 1 if not.
        #[arg(long, conflicts_with = "json")]
        check: bool,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Draw the cluster as this node sees it.
    ///
    /// Prints a picture, or nodes and edges as JSON.
    Mesh(MeshArgs),
    /// Show the health of every node.
    ///
    /// Asks all nodes through the mesh, and prints the health and the first problem of each, its version, uptime, load,
    /// memory, disk, and state in Kubernetes. Names the nodes that have not answered within 1.5 s. Exits with 1 unless
    /// all are healthy.
    Nodes {
        /// Repeat every two seconds.
        #[arg(long)]
        watch: bool,
        /// As JSON; with --watch, one line each time.
        #[arg(long)]
        json: bool,
    },
    /// Show the open alerts and their sender, mute one, or send a test.
    ///
    /// `test` sends an alert from this node to `alerts.url`, and requests `alerts.heartbeat`. It exits with 1 and the
    /// cause if either fails. `mute ID` ends all alerts about a fault, on every node, until `unmute ID`.
    Alerts {
        /// What to do.
        action: Option<super::alerts::Action>,
        /// The fault to mute or unmute, as `node-agent alerts` lists it.
        #[arg(required_if_eq_any = [("action", "mute"), ("action", "unmute")])]
        id: Option<String>,
    },
    /// Make a backup of this node, list its backups, or show their state.
    ///
    /// A machine, or a node with k3s, keeps a copy on another node. `backup.to` and `backup.password` turn nightly
    /// backups on. `now` makes both at once, and exits with 1 if a source was not saved, or if the check of the
    /// repository has failed. `list` asks both places, and `status` asks none.
    /// With a source, `list` shows the files of the backup that `restore --volume` would take.
    /// `restic` runs restic with the given arguments on this node's repository.
    Backup(BackupArgs),
    /// Restore a lost node on this one, or a volume, a directory or a file, from the backups or copies.
    ///
    /// With NAME, this new node gets the name, the settings and the files of that node before k3s starts, and removes
    /// the lost node from the cluster. A machine reboots. No existing file is replaced. Until k3s starts, a second
    /// command replaces the first. With --volume, only what differs is downloaded. The present files are set aside, and
    /// no pod may use them meanwhile. A file or directory comes from the last backup that has it.
    /// Both name the backups that they take, and later ones. If several nodes had the name, they list these, and --from
    /// chooses one.
    Restore(RestoreArgs),
    /// Print the mesh as metrics for Prometheus.
    ///
    /// Prints this node's health, its members and the tunnel to each peer in the text format, for the textfile
    /// collector of node_exporter. `initctl metrics` has the units.
    Metrics,
    /// Write an archive for a bug report.
    ///
    /// Writes a tar file with the status, the configuration, and the ends of the logs of the node's own units, and
    /// prints its path. Keys, tokens and passwords are removed, also from the logs, and so is every word that looks like
    /// a key. Names and addresses stay, so read the archive before you publish it.
    Support {
        /// A new file, or '-' for standard output; default: clusteros-support-TIME.tar.
        #[arg(value_hint = ValueHint::FilePath)]
        file: Option<PathBuf>,
        /// Add the logs of your own units, whose secrets the command cannot recognize.
        #[arg(long)]
        all_logs: bool,
    },
    /// Print the configuration of a new node.
    ///
    /// Prints a node.yaml with which a new node joins this cluster. If the cluster runs k3s, the node becomes a k3s
    /// agent. The file contains the cluster key, so keep it readable by root alone. Any number of nodes can use it,
    /// until the cluster key or the token of k3s changes.
    Invite {
        /// Print variables instead, for `docker run --env-file` or a shell.
        #[arg(long)]
        env: bool,
        /// Make the new node ephemeral: the cluster forgets it when it shuts down, or an hour after it was last seen.
        #[arg(long)]
        ephemeral: bool,
    },
    /// Join the cluster through these nodes.
    ///
    /// The node remembers them, and tries them again whenever a member is missing.
    Join {
        /// A host, or host:port, such as 10.0.0.1 or node1:7946.
        #[arg(required = true, value_name = "ADDRESS", value_hint = ValueHint::Hostname, value_parser = address)]
        addresses: Vec<String>,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Manage the keys of the cluster.
    ///
    /// `list` shows the fingerprint of each key, how many nodes have it, and how many use it. `rotate` gives every
    /// member a new key, and waits for the members that are up. The change goes on if the command ends, and a member
    /// that is away fetches the key when it is back. No tunnel is lost.
    ///
    /// `install`, `use` and `remove` change to a key of your own step by step, on every node that answers. A step is
    /// refused if it would split the cluster, or if an expelled node has the key or could learn it.
    Keys(KeysArgs),
    /// Retire a node, whether it is running or dead.
    ///
    /// A server of k3s checks that etcd keeps its quorum, and drains the node if it answers. The server then deletes
    /// the node from Kubernetes and etcd, and expels it. Its data moves to another node, from its copy. The command
    /// names what moves and what is lost, and asks. The removal goes on if the command ends. In a cluster without k3s
    /// the node is only expelled. An absent ephemeral node is forgotten instead, which needs no new key.
    Remove(RemoveArgs),
    /// Expel a node that was stolen, lost or sold.
    ///
    /// All other nodes refuse the identity of NAME for good, and change to a new key of the cluster, which NAME does
    /// not get. The command lists the nodes that get the key, and waits for those that are up. The change goes on if
    /// the command ends. A server of k3s then deletes the node from Kubernetes, without a drain. To retire a node of your
    /// own, use `remove`.
    ///
    /// Every node then shuts the ports of Kubernetes to the LAN, until the token and the CAs of k3s have changed.
    /// Backups lack the cluster key until their password has changed.
    Expel {
        /// The name or the node id of a member, running or off.
        #[arg(value_parser = lossy_text(), required_unless_present_any = ["left", "reopen_despite_theft"])]
        name: Option<String>,
        /// Go on even if most members are absent, or Kubernetes stops without the node. Use this for a stolen node.
        #[arg(long)]
        force: bool,
        /// Expel all nodes that were shut down in order and have not returned, with one change of the key. It lists
        /// them, and asks. Like `remove`, this shuts no port.
        #[arg(long, conflicts_with = "name")]
        left: bool,
        /// With --left: only list those nodes.
        #[arg(long, conflicts_with = "name")]
        dry_run: bool,
        /// With --left: do not ask.
        #[arg(long, conflicts_with = "name")]
        yes: bool,
        /// Expel no node, but open ports 6443 and 10250 again. Until the token and the CAs of k3s have changed, a thief
        /// who reaches them is an administrator of Kubernetes.
        #[arg(long, conflicts_with_all = ["name", "force", "left", "dry_run", "yes", "json"])]
        reopen_despite_theft: bool,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Let a laptop with stock WireGuard into the mesh.
    ///
    /// `add NAME` prints a file for wg-quick, and on a terminal a QR code for a phone. The guest reaches the mesh
    /// address of every node through one of them, its gateway. It is no member, and never gets the cluster's key. To
    /// renew a guest's file, repeat `add` with the same NAME and --public-key.
    ///
    /// `list` shows the last handshake of each guest. After an expulsion it also marks the guests that you should
    /// review. `remove NAME` locks one out on every node. `hosts` prints the names of the nodes for a guest's
    /// /etc/hosts or ~/.ssh/config.
    Guest(GuestArgs),
    /// Install a new image on a machine that boots from a disk.
    ///
    /// The image must be newer than the running one, and signed with a trusted key. The next boot tries it. If its
    /// checks fail in three trial boots, the machine rolls back, and `status` says why.
    ///
    /// A machine trusts the key that is built into its image, and the keys in upgrade.pub on the partition config. If
    /// upgrade.pub has the line `only`, the built-in key is not trusted. A machine with neither a built-in key nor
    /// upgrade.pub trusts the keys that may log in as root. After `ssh -A`, your SSH agent signs a local FILE that has no
    /// signature. Without an agent:
    /// `ssh-keygen -Y sign -n clusteros-upgrade -f KEY FILE; cat FILE.sig >>FILE`
    ///
    /// With `--all` every machine of the cluster installs it and reboots, one after another. A machine begins when the
    /// one before is healthy again. A machine with k3s is drained before it reboots. This node is the last one. The
    /// first failure stops the run. Type the same command again to continue.
    Upgrade(UpgradeArgs),
    /// Print a completion script for a shell.
    ///
    /// For the running shell: `source <(node-agent completions bash)`, or in fish: `node-agent completions fish |
    /// source`.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the man page.
    ///
    /// It is in roff. To read it: `node-agent man | man -l -`
    Man,
    /// Show this page, or that of a command.
    Help {
        /// The command.
        #[arg(value_parser = help::topics(&CommandLine::command(), &[]), hide_possible_values = true)]
        command: Option<String>,
    },
    /// Show the version.
    Version,
}

#[derive(Debug, Args)]
pub(super) struct Format {
    /// As JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct MeshArgs {
    /// As JSON.
    #[arg(long)]
    pub json: bool,
    /// As SVG, for a browser.
    #[arg(long)]
    pub svg: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("option"))]
pub(super) struct ConfigArgs {
    /// The file to check; or `apply FILE`, `edit`, `confirm`, `show`, `export` or `statement FILE`.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub operands: Vec<OsString>,
    /// Print the node's name, if the file sets one.
    #[arg(long, group = "option")]
    pub name: bool,
    /// Print whether the file enables k3s: true or false.
    #[arg(long, group = "option")]
    pub k3s: bool,
    /// Print the SSH keys that may log in.
    #[arg(long, group = "option")]
    pub ssh_keys: bool,
    /// Print the hash of the password for a login.
    #[arg(long, group = "option")]
    pub password_hash: bool,
    /// With apply or edit: change cluster.yaml, for all machines.
    #[arg(long)]
    pub all: bool,
    /// With apply, edit or confirm: insist on a change that is refused as unsafe.
    #[arg(long)]
    pub force: bool,
    /// The time to confirm a change; default: 120.
    #[arg(long, group = "option", value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(10..=3600))]
    pub timeout: Option<u64>,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("action").conflicts_with_all(["check", "json"]))]
pub(super) struct K3sArgs {
    /// Show the requirements without changing anything; exit 1 if k3s would not start.
    #[arg(long)]
    pub check: bool,
    /// When k3s has stopped: end its pods, and remove their mounts, interfaces and cgroups.
    #[arg(long, group = "action")]
    pub down: bool,
    /// Before k3s starts: remove what pods left after a crash, unless a pod still runs.
    #[arg(long, group = "action")]
    pub clear: bool,
    /// Cordon this node, and move its pods to other nodes.
    #[arg(long, group = "action")]
    pub drain: bool,
    /// Uncordon this node, if --drain has cordoned it.
    #[arg(long, group = "action")]
    pub uncordon: bool,
    /// On a machine: fetch the k3s that node.yaml names, switch to it, and serve it to peers.
    #[arg(long, group = "action")]
    pub fetch: bool,
    /// When gossip has stopped: kill the containers of pods that have taken its port.
    #[arg(long, group = "action")]
    pub free_ports: bool,
    /// With --check: as JSON.
    #[arg(long, requires = "check")]
    pub json: bool,
}

#[derive(Debug, Args)]
pub(super) struct EtcdArgs {
    /// What to do.
    pub action: EtcdAction,
    /// The snapshot; '-' is standard output or input.
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: Option<PathBuf>,
    /// Instead of FILE: recover a lost quorum with the data of this server.
    #[arg(long, conflicts_with = "file")]
    pub own_data: bool,
    /// Restore; without it `restore` only checks.
    #[arg(long)]
    pub yes: bool,
}

/// The first operand of `node-agent etcd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum EtcdAction {
    Save,
    Verify,
    Restore,
}

impl EtcdArgs {
    /// Rejects an option that the action does not take, and a restore without a source.
    fn validate(&self) -> base::Result<()> {
        match self.action {
            EtcdAction::Save if self.own_data || self.yes => Err("etcd save has no options".into()),
            EtcdAction::Verify if self.file.is_none() || self.yes => {
                Err("etcd verify needs a snapshot, or '-' to read it from standard input, and has no options".into())
            }
            EtcdAction::Restore if self.file.is_none() && !self.own_data => {
                Err("etcd restore needs a snapshot, '-' to read it from standard input, or --own-data".into())
            }
            EtcdAction::Save | EtcdAction::Verify | EtcdAction::Restore => Ok(()),
        }
    }
}

/// The operand of `node-agent backup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum BackupAction {
    Now,
    List,
    Status,
    Restic,
    // The agent's child: it makes a backup if one is due, or goes on with a restore.
    #[value(hide = true)]
    Scheduled,
    // The agent's children for the copies: one makes this node's, and one takes over the data of removed nodes.
    #[value(hide = true)]
    Copy,
    #[value(hide = true)]
    Adopt,
}

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// What to do.
    #[arg(default_value = "status")]
    pub action: BackupAction,
    /// For `list`, a source such as default/photos, or a directory in it. For `restic`, its arguments.
    #[arg(value_name = "ARGUMENT")]
    pub arguments: Vec<OsString>,
    /// List the backups of this node: a name, an id, or NAME/ID.
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// List the files of this backup, as for `restore`.
    #[arg(long, value_name = "WHEN", value_parser = at, requires = "arguments")]
    pub at: Option<When>,
    /// As JSON, for `list` and `status`.
    #[arg(long)]
    pub json: bool,
}

impl BackupArgs {
    /// The source whose files are to be listed. Fails for arguments that the action does not take.
    pub(super) fn source(&self) -> base::Result<Option<String>> {
        match (self.action, self.arguments.as_slice()) {
            (BackupAction::Restic, _) | (_, []) => Ok(None),
            (BackupAction::List, [name]) => {
                let name = name.to_string_lossy();
                Ok(Some(source(&name).map_err(|form| format!("backup list takes {form}, not '{name}'"))?))
            }
            _ => Err("one argument too many after backup".into()),
        }
    }
}

/// Ends the options after `backup restic`, since restic has a `--json` too.
fn shield_restic(arguments: &mut Vec<OsString>) {
    if command_name(arguments) == "backup"
        && let Some(start) = arguments.windows(2).position(|pair| pair == ["backup", "restic"])
        && arguments.get(start + 2).is_some_and(|word| word != "--")
    {
        arguments.insert(start + 2, "--".into());
    }
}

/// Parses a source, or a path within one.
fn source(text: &str) -> Result<String, &'static str> {
    let parts = Vec::from_iter(text.split('/').filter(|part| !part.is_empty() && *part != "."));
    let is_path = text.starts_with('/') && !parts.is_empty();
    let is_claim = matches!(parts[..], [namespace, claim, ..] if !namespace.contains('_') && !claim.contains('_'));

    if parts.contains(&"..") || text.starts_with('.') || (!is_path && !is_claim) {
        return Err("NAMESPACE/CLAIM[/PATH], such as default/photos, or a whole path");
    }
    Ok(format!("{}{}", if is_path { "/" } else { "" }, parts.join("/")))
}

/// Parses the value of `--at`.
fn at(text: &str) -> Result<When, &'static str> {
    When::parse(text)
        .ok_or("yesterday, a date or a time in UTC, such as 2026-03-01 or 2026-03-01T14:30, or an ID of 'backup list'")
}

fn node_name(text: &str) -> Result<String, String> {
    config::value::name(text).map_err(|invalid| invalid.to_string())
}

#[derive(Debug, Args)]
pub(super) struct ResetArgs {
    /// Join the same cluster again, as a new node.
    #[arg(long)]
    pub rejoin: bool,
    /// For a disk that you give away: overwrite every block of the data partition, and also drop your units, the
    /// login's password and the proxy.
    #[arg(long, conflicts_with = "rejoin")]
    pub erase: bool,
    /// Do not ask. Without a terminal, nothing is wiped unless this is given.
    #[arg(long)]
    pub yes: bool,
    /// Reset a server of k3s even if the other servers need it, or are unreachable.
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// The name of the lost node.
    #[arg(required_unless_present_any = ["volume", "cancel"], value_parser = node_name)]
    pub name: Option<String>,
    /// All servers are lost: restore etcd too. Use it for one server only.
    #[arg(long, requires = "name", conflicts_with_all = ["volume", "cancel"])]
    pub new_cluster: bool,
    /// Restore only this source of `backup list`: a claim as NAMESPACE/CLAIM, or a path such as /mnt/media.
    /// For one file or directory, append its path, as in default/photos/2026/a.jpg or /data/wiki.
    #[arg(long, value_name = "SOURCE", conflicts_with = "name", value_parser = source)]
    pub volume: Option<String>,
    /// Take the backups of this node: a name, an id, or NAME/ID. Beside the operand NAME, it is an id.
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// Take no backup after this date or time in UTC, such as 2026-03-01 or 2026-03-01T14:30, or after
    /// `yesterday` in this node's time zone. With an ID of `backup list`, take that backup.
    #[arg(long, value_name = "WHEN", value_parser = at)]
    pub at: Option<When>,
    /// Put the files into this directory, and leave the present ones alone.
    #[arg(long, value_name = "DIR", requires = "volume", conflicts_with_all = ["name", "cancel"], value_hint = ValueHint::DirPath)]
    pub to: Option<PathBuf>,
    /// Give up the files that the restore of a node has not brought yet. The rest of that restore goes on.
    #[arg(long, conflicts_with_all = ["name", "volume", "from", "at"])]
    pub cancel: bool,
    /// Do not ask. Without a terminal, no node is restored, and no other node's files displace this one's,
    /// unless this is given.
    #[arg(long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// The name or the node id of a member.
    #[arg(value_parser = lossy_text())]
    pub name: String,
    /// The node that takes over its volumes. The default is the one that holds their copy.
    #[arg(long, value_name = "NODE", conflicts_with = "cancel")]
    pub move_to: Option<String>,
    /// Only check the quorum, and name the local volumes that would move or be lost.
    #[arg(long)]
    pub dry_run: bool,
    /// Cancel a removal that has not begun to delete the node, and uncordon the node.
    #[arg(long, conflicts_with = "dry_run")]
    pub cancel: bool,
    /// Change the key even if most members are absent.
    #[arg(long, conflicts_with = "cancel")]
    pub force: bool,
    /// Do not ask. Without a terminal, no data moves or is lost unless this is given.
    #[arg(long)]
    pub yes: bool,
    /// As JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub(super) struct KeysArgs {
    /// What to do.
    pub action: KeysAction,
    /// 16, 24, 32 or more bytes in base64, `-` to read that from standard input, or the fingerprint of a known key.
    #[arg(conflicts_with = "file", value_parser = lossy_text())]
    pub key: Option<String>,
    /// As JSON.
    #[arg(long)]
    pub json: bool,
    /// Read the KEY from FILE.
    #[arg(long, value_hint = ValueHint::FilePath, allow_hyphen_values = true)]
    pub file: Option<PathBuf>,
    /// Also give the key to member NAME, a serf agent without node-agent; may be repeated.
    #[arg(long = "serf-agent", value_name = "NAME", value_parser = lossy_text(), allow_hyphen_values = true)]
    pub serf_agents: Vec<String>,
    /// With rotate or remove: go on even if most members are absent.
    #[arg(long)]
    pub force: bool,
}

/// The first operand of `node-agent keys`. It is not a subcommand, because options may precede it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum KeysAction {
    List,
    Install,
    Use,
    Remove,
    Rotate,
}

impl KeysArgs {
    /// Rejects a key or an option that the action does not take, and a missing key.
    fn validate(&self) -> base::Result<()> {
        let action = format!("{:?}", self.action).to_lowercase();
        let takes_key = !matches!(self.action, KeysAction::List | KeysAction::Rotate);
        if self.file.is_some() && !takes_key {
            Err(format!("keys {action} has no option --file").into())
        } else if !self.serf_agents.is_empty() && matches!(self.action, KeysAction::List | KeysAction::Remove) {
            Err(format!("keys {action} has no option --serf-agent").into())
        } else if self.force && !matches!(self.action, KeysAction::Rotate | KeysAction::Remove) {
            Err(format!("keys {action} has no option --force").into())
        } else if self.key.is_some() && !takes_key {
            Err("one argument too many after keys".into())
        } else if self.key.is_none() && self.file.is_none() && takes_key {
            Err(format!("keys {action} needs a key, '-' to read it from standard input, or --file FILE").into())
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, Args)]
pub(super) struct UpgradeArgs {
    /// The .upgrade file of a release or a build, or its http or https URL.
    #[arg(required_unless_present_any = ["confirm", "channel", "now", "only"], value_hint = ValueHint::FilePath)]
    pub file: Option<OsString>,
    /// With --all: the files or URLs for the machines of other architectures.
    #[arg(requires = "all", value_hint = ValueHint::FilePath)]
    pub more: Vec<OsString>,
    /// Upgrade the machines of all nodes, and reboot them.
    #[arg(long, group = "rollout")]
    pub all: bool,
    /// With --all or --now: leave node NAME as it is; may be repeated.
    #[arg(long, value_name = "NAME", requires = "rollout", value_parser = lossy_text(), allow_hyphen_values = true)]
    pub without: Vec<String>,
    /// Read upgrade.channel of node.yaml now, and do what is due; a machine does that by itself.
    #[arg(long, conflicts_with_all = ["file", "all", "confirm"])]
    pub channel: bool,
    /// With --channel: install its release on all running machines, at once, even if the release is blocked.
    #[arg(long, group = "rollout", requires = "channel", conflicts_with_all = ["file", "confirm"])]
    pub now: bool,
    /// With --now: upgrade only the machine NAME, which then soaks the release.
    #[arg(long, value_name = "NAME", requires = "now", value_parser = lossy_text(), allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["file", "all", "confirm"])]
    pub only: Option<String>,
    /// With --now: do not ask. Without a terminal, all machines get an untried or blocked release only with this.
    #[arg(long, requires = "now", conflicts_with_all = ["file", "all", "confirm"])]
    pub yes: bool,
    /// As a unit: mark a new image good once its checks pass, or reboot after SECONDS; default: 600.
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    #[arg(value_parser = |text: &str| seconds_or(text, DEFAULT_TRIAL_TIMEOUT))]
    #[arg(conflicts_with_all = ["file", "all", "without"])]
    pub confirm: Option<Duration>,
}

/// The exit codes of all commands.
pub(super) const EXIT_CODES: ExitCodes = &[
    (0, "done"),
    (1, "not done, or not in the mesh"),
    (k3s::EXIT_PODS_TERMINATING, "k3s --drain: the pods were evicted, but some are still terminating"),
    (node::EXIT_USAGE, "the command line is wrong"),
    (node::EXIT_INTERNAL, "an internal fault, or a lack of resources; trying again may help"),
    (node::EXIT_CONFIG, "the configuration is wrong: trying again would not help"),
];

/// Parses the `arguments` after the program's name. The error says what is wrong with them.
pub(super) fn parse(mut arguments: Vec<OsString>) -> base::Result<Invocation<CommandLine>> {
    shield_restic(&mut arguments);
    let of_units = Vec::from_iter(OF_UNITS.iter().map(|(name, _)| *name));
    let invocation = cli::parse_without_suggesting::<CommandLine>(arguments, &of_units)?;
    match &invocation {
        Invocation::Run(CommandLine { command: Command::Backup(backup), .. }) => backup.source().map(|_| ())?,
        Invocation::Run(CommandLine { command: Command::Etcd(etcd), .. }) => etcd.validate()?,
        Invocation::Run(CommandLine { command: Command::Guest(guest), .. }) => guest.validate()?,
        Invocation::Run(CommandLine { command: Command::Keys(keys), .. }) => keys.validate()?,
        Invocation::Run(CommandLine { command: Command::Config(config), .. }) => Request::parse(config).map(|_| ())?,
        _ => {}
    }
    Ok(invocation)
}

/// The help of the command `name`, or else of the program.
pub(super) fn help_page(name: &str) -> String {
    if Command::has_subcommand(name) {
        help::page(CommandLine::command(), name, "")
    } else {
        help::grouped_page(CommandLine::command(), GROUPS, &help::section("Exit codes", EXIT_CODES))
    }
}

/// Validates an operand of `join`.
fn address(text: &str) -> Result<String, String> {
    config::value::target(text).map(|_| text.to_owned()).map_err(|invalid| invalid.to_string())
}

/// The word of a command line that stands for the command; empty if there is none.
pub(super) fn command_name(arguments: &[OsString]) -> String {
    let position = cli::first_operand(&CommandLine::command(), arguments);
    position.and_then(|it| arguments.get(it)).map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

/// The error for an invalid command line, whose command was typed as `name`.
pub(crate) fn usage_error(paths: &Paths, name: &str, mistake: &base::Error) -> Failure {
    let message = match name {
        // The nearest command, `restore`, is not what the owner wants.
        "restart" => {
            let restart = paths.supervisor().restart_command();
            format!("there is no command {name:?}; to restart this node, run '{restart}'")
        }
        _ if Command::has_subcommand(name) => format!("{mistake}; run 'node-agent {name} --help'"),
        _ => format!("{mistake}; run 'node-agent help'"),
    };
    Failure::usage(format!("unable to read the command line: {message}"))
}

/// The meaning of a command line of `node-agent config`.
pub(super) enum Request<'a> {
    /// Checks a file, or else the node's own.
    Check(Option<&'a OsStr>),
    /// Prints a value of a file, or else of the node's own.
    Print(Query, Option<&'a OsStr>),
    /// Applies a file, with the seconds to confirm it.
    Apply(&'a OsStr, u64),
    /// Edits the machine's file, with the seconds to confirm it.
    Edit(u64),
    /// Keeps the change that is on trial.
    Confirm,
    /// Prints each setting with its source.
    Show,
    /// Concerns cluster.yaml.
    SharedConfig(SharedConfigRequest<'a>),
}

/// A request about cluster.yaml.
#[derive(Clone, Copy)]
pub(super) enum SharedConfigRequest<'a> {
    /// Applies a file, with the seconds to confirm it.
    Apply(&'a OsStr, u64),
    /// Edits the newest version, with the seconds to confirm it.
    Edit(u64),
    /// Prints what has to be signed for a file.
    Statement(&'a OsStr),
    /// Prints the newest version.
    Export,
}

impl Request<'_> {
    /// Interprets the operands. Fails if they do not go with the options.
    pub(super) fn parse(args: &ConfigArgs) -> base::Result<Request<'_>> {
        let timeout = args.timeout.unwrap_or(CONFIRM_TIMEOUT_SECONDS);
        let word = args.operands.first().map(|word| word.to_string_lossy()).unwrap_or_default();
        // Only the first of two operands can be a misspelt action: a single one may be the name of a file.
        if args.operands.len() == 2
            && let Some(meant) = nearest(&word, ["apply", "statement"])
            && *meant != *word
        {
            base::bail!("config has no {word:?} (did you mean {meant:?}?)");
        }

        let request = match (&*word, args.operands.as_slice()) {
            ("apply" | "statement", [_]) => {
                base::bail!("config {word} needs a file, or '-' for standard input");
            }
            ("apply", [_, file]) if args.all => Request::SharedConfig(SharedConfigRequest::Apply(file, timeout)),
            ("edit", [_]) if args.all => Request::SharedConfig(SharedConfigRequest::Edit(timeout)),
            ("statement", [_, file]) => Request::SharedConfig(SharedConfigRequest::Statement(file)),
            ("export", [_]) => Request::SharedConfig(SharedConfigRequest::Export),
            _ if args.all => return Err("--all is for config apply FILE and config edit".into()),
            ("show", [_]) => Request::Show,
            ("apply", [_, file]) => Request::Apply(file, timeout),
            ("edit", [_]) => Request::Edit(timeout),
            ("confirm", [_]) => Request::Confirm,
            (_, [] | [_]) => Request::Check(args.operands.first().map(AsRef::as_ref)),
            _ => return Err("one argument too many after config".into()),
        };

        if args.timeout.is_some() && !matches!(&*word, "apply" | "edit") {
            return Err("--timeout is for config apply and config edit".into());
        }
        if args.force && !matches!(&*word, "apply" | "edit" | "confirm" | "statement") {
            return Err("--force is for config apply, config edit and config confirm".into());
        }

        let queries = [
            (args.name, "--name", Query::Name),
            (args.k3s, "--k3s", Query::K3s),
            (args.ssh_keys, "--ssh-keys", Query::SshKeys),
            (args.password_hash, "--password-hash", Query::PasswordHash),
        ];
        let given_query = queries.into_iter().find(|(is_given, ..)| *is_given);
        match (request, given_query) {
            (Request::Check(file), Some((.., query))) => Ok(Request::Print(query, file)),
            (_, Some((_, option, _))) => Err(format!("{option} does not go with config {word}").into()),
            (request, None) => Ok(request),
        }
    }
}

/// A value of node.yaml that an option prints.
#[derive(Clone, Copy)]
pub(super) enum Query {
    Name,
    K3s,
    SshKeys,
    PasswordHash,
}

#[cfg(test)]
mod tests {
    use super::*;
    use kit::command_line::words;
    use kit::golden::{assert_golden, golden};

    #[test]
    fn help_is_as_it_was() {
        kit::command_line::check(&CommandLine::command());
        assert_golden("node-agent-help.txt", &help_page(""));
        assert_golden("node-agent-help-keys.txt", &help_page("keys"));
    }

    #[test]
    fn the_help_has_each_command_in_one_group() {
        // A row with a description is an action of a command, such as `config edit`.
        let rows = GROUPS.iter().flat_map(|(_, rows)| *rows);
        let mut grouped = Vec::from_iter(rows.filter(|(_, description)| description.is_none()).map(|(name, _)| *name));
        let program = CommandLine::command();
        let mut all = Vec::from_iter(program.get_subcommands().map(clap::Command::get_name));

        grouped.sort_unstable();
        all.sort_unstable();

        assert_eq!(grouped, all);
    }

    #[test]
    fn released_command_lines_keep_their_meaning() {
        let table = kit::command_line::meanings(&golden("command-lines/node-agent.txt"), |line| {
            parse(words(line)).map_err(String::from)
        });
        assert_golden("command-lines/node-agent.txt", &table);
    }
}
