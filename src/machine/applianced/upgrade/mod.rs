//! Installs an image on the ESP, and ends its trial boot. [`upgrade`] makes the decisions.
//!
//! ```text
//! applianced trial-boot [SECONDS] [--root DIR]     the unit `upgrade`, and `node-agent upgrade --confirm`
//! applianced upgrade verify|install [--root DIR]   called by node-agent, with the upgrade file as standard input
//! applianced upgrade rollback                      `node-agent rollback`
//! applianced upgrade soak                          the unit `upgrade-soak`
//! applianced upgrade discard VERSION [--root DIR]  called by node-agent, for an image that a rollout has abandoned
//! ```
//!
//! `upgrade` writes [`Message`]s to standard output. It gets no URL, so it has no password and no TLS client.

mod esp;
mod harm;
pub(crate) mod health;
mod image;
pub(crate) mod kernel_arguments;
mod payload;
mod publication;
mod rollback;
mod shim;
mod signature;
mod soak;
mod trial;

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use base::logging::reason;
use esp::Esp;
use image::NewImage;
use node::machine::appliance_status;
use node::machine::image::{NOT_AN_APPLIANCE, RunningImage};
use node::{Failure, Paths};
use payload::Payload;
use publication::publish_current;
use upkeep::upgrade::Architecture;
use upkeep::upgrade::esp::NotNewer;
use upkeep::upgrade::progress::{Message, Transfer};
use upkeep::upgrade::trial::DEFAULT_TRIAL_TIMEOUT;

/// Runs one of the commands above.
pub(super) fn command(paths: &Paths, words: &[&str]) -> Result<(), Failure> {
    let usage =
        || Failure::usage("unable to read the command line: only node-agent calls this; run 'node-agent help upgrade'");
    match words {
        [words @ .., "--root", root] => command(&Paths::new(root.into()), words),
        ["trial-boot"] => trial::confirm(paths, DEFAULT_TRIAL_TIMEOUT),
        ["trial-boot", seconds] => trial::confirm(paths, Duration::from_secs(seconds.parse().map_err(|_| usage())?)),
        ["upgrade", "rollback"] => rollback::run(paths),
        ["upgrade", "soak"] => soak::run(paths),
        ["upgrade", "discard", version] => rollback::discard(paths, version),
        ["upgrade", step @ ("verify" | "install")] => {
            let file = io::stdin().as_fd().try_clone_to_owned().map(File::from).map_err(|error| reason(&error).into());
            let progress = |transfer| send(&Message::Progress(transfer));
            let result = file.and_then(|file| upgrade(paths, &file, *step == "install", &progress));
            match result {
                Ok(()) => send(&Message::Done),
                Err(cause) => send(&Message::Refused(cause.to_string())),
            }
            Ok(())
        }
        _ => Err(usage()),
    }
}

/// Writes a message to node-agent. An install goes on if node-agent has ended.
fn send(message: &Message) {
    drop(writeln!(io::stdout(), "{}", serde_json::to_string(message).unwrap_or_default()));
}

/// Verifies an upgrade file, and installs it for a trial boot if `installs`. The error has cause and remedy.
fn upgrade(paths: &Paths, file: &File, installs: bool, progress: &dyn Fn(Transfer)) -> base::Result<()> {
    let (status, running) = appliance_status::read(paths).zip(RunningImage::read(paths)).ok_or(NOT_AN_APPLIANCE)?;
    let device = status.esp_for_upgrade()?;
    let image = NewImage::verify(paths, file, &running, progress)?;
    if !installs {
        return Ok(());
    }

    image.manifest.check_architecture(&Architecture::from(std::env::consts::ARCH))?;
    let running = &running.version;
    let new = &image.manifest.version;
    let esp = Esp::open(paths, device, true).map_err(|cause| format!("{cause}; nothing was changed"))?;
    let unwritable = |error: io::Error| {
        format!("unable to write it to the disk: {}; this machine still boots {running}", reason(&error))
    };

    let mut facts = esp.facts().map_err(unwritable)?;
    if let Some(line) = upkeep::upgrade::uki::command_line(&image.start()) {
        facts.command_lines.insert(new.clone(), line);
    }
    let plan = facts.install(running, new).map_err(|NotNewer(newest)| {
        let relation = if *new == newest { "the same as" } else { "older than" };
        format!(
            "it is {new}, {relation} {newest}, which is on this machine; take a newer one, or build the old sources \
             with a later SOURCE_DATE_EPOCH"
        )
    })?;

    image.check_k3s()?;
    let written = esp.perform(&plan, Some(&Payload::new(&image, facts.loader(), progress)?));
    if written.is_err() {
        // The first error is reported, not one of the removal.
        drop(esp.facts().and_then(|facts| esp.perform(&facts.remove_leftovers(running), None)));
    }
    // Even a failed install may have removed an image that was pending.
    let published = publish_current(paths, &esp, running);
    Ok(written.and(published).map_err(unwritable)?)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::fs::{self, File};
    use std::path::PathBuf;
    use std::process::Command;

    use super::{Esp, command, health, soak, upgrade};
    use crate::sample_upgrade_file::{public, uki, upgrade as signed};
    use node::Paths;
    use node::machine::appliance_status;
    use node::machine::soak_state::{FILE, Record};
    use node::state::stored::K3S_SETUP;
    use upkeep::machine_status::{Disks, Firmware};
    use upkeep::upgrade::pod_evidence::Expectation;
    use upkeep::upgrade::progress::{Stage, Transfer};
    use upkeep::upgrade::soak::Soak;
    use upkeep::upgrade::{Baseline, BootEntry, UpgradeStatus};

    /// A machine that runs the version 2, and whose ESP is a directory.
    struct Machine {
        root: tempfile::TempDir,
        paths: Paths,
    }

    impl Machine {
        fn new() -> Machine {
            let scratch = tempfile::tempdir().unwrap();
            let root = scratch.path();
            let entry = BootEntry { version: "2".parse().unwrap(), tries_left: None };
            for (path, text) in [
                ("etc/os-release", "ID=p\nVERSION_ID=2\n"),
                ("etc/cluster-os/upgrade.pub", &public(1)),
                ("esp/EFI/clusteros/2.efi", "image"),
                ("esp/EFI/clusteros/3.new", "leftover"),
                ("esp/loader/entries/clusteros-2.conf", &entry.text()),
            ] {
                fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
                fs::write(root.join(path), text).unwrap();
            }

            let paths = Paths::new(root.to_owned());
            let disks = Disks { esp: root.join("esp"), ..Disks::default() };
            appliance_status::update(&paths, |status| status.disks = Some(disks)).unwrap();
            Machine { root: scratch, paths }
        }

        fn install(&self, bytes: &[u8], progress: &dyn Fn(Transfer)) -> base::Result<()> {
            fs::write(self.root.path().join("file"), bytes).unwrap();
            upgrade(&self.paths, &File::open(self.root.path().join("file")).unwrap(), true, progress)
        }

        fn esp(&self) -> Esp {
            Esp::open(&self.paths, &self.root.path().join("esp"), true).unwrap()
        }

        fn files(&self) -> Vec<String> {
            let facts = self.esp().facts().unwrap();
            let mut names: Vec<_> =
                facts.entry_files.into_iter().map(|(name, _)| name).chain(facts.image_files).collect();
            names.sort();
            names
        }

        fn status(&self) -> Option<UpgradeStatus> {
            appliance_status::read(&self.paths).unwrap().upgrade
        }
    }

    fn file(version: &str, image: &[u8]) -> Vec<u8> {
        signed(1, &format!("p {}", std::env::consts::ARCH), version, image)
    }

    #[test]
    fn an_image_is_installed_and_marked_good() {
        let machine = Machine::new();
        let image = vec![7; 5_000_000];
        let stages = RefCell::new(Vec::new());

        machine.install(&file("4", &image), &|transfer| stages.borrow_mut().push(transfer.stage)).unwrap();

        stages.borrow_mut().dedup();
        assert_eq!(stages.into_inner(), [Stage::Verify, Stage::Write, Stage::ReadBack]);
        assert_eq!(machine.files(), ["2.efi", "4.efi", "clusteros-2.conf", "clusteros-4+3.conf"]);
        assert!(fs::read(machine.root.path().join("esp/EFI/clusteros/4.efi")).unwrap() == image);
        assert_eq!(machine.status(), Some(UpgradeStatus::Pending("4".to_owned())));

        let plan = machine.esp().facts().unwrap().mark_good(&"4".parse().unwrap());
        machine.esp().perform(&plan, None).unwrap();
        assert_eq!(machine.files(), ["2.efi", "4.efi", "clusteros-2.conf", "clusteros-4.conf"]);

        let message = machine.install(&file("3", b""), &drop).unwrap_err().to_string();
        assert!(message.starts_with("it is 3, older than 4, "), "{message}");
    }

    #[test]
    fn an_image_is_unpacked_for_grub() {
        let machine = Machine::new();
        let images = machine.root.path().join("esp/EFI/clusteros");
        fs::rename(images.join("2.efi"), images.join("grub.cfg")).unwrap();
        fs::remove_file(machine.root.path().join("esp/loader/entries/clusteros-2.conf")).unwrap();

        // The running image has lost its entry, and gets a new one.
        let plan = machine.esp().facts().unwrap().remove_leftovers(&"2".parse().unwrap());
        machine.esp().perform(&plan, None).unwrap();
        let older = machine.install(&file("4", &uki("ID=clusteros\n")), &drop).unwrap_err().to_string();
        assert!(older.starts_with("it boots only by systemd-boot"), "{older}");

        let bytes = file("4", &uki("CLUSTEROS_GRUB=1\n"));
        for other in ["initramfS", "initramfs and more"] {
            let damage = |transfer: Transfer| {
                if transfer.stage == Stage::ReadBack {
                    fs::write(images.join("4.initrd"), other).unwrap();
                }
            };
            let message = machine.install(&bytes, &damage).unwrap_err().to_string();
            assert!(message.ends_with("this machine still boots 2"), "{message}");
            assert_eq!(machine.files(), ["clusteros-2.env", "grub.cfg"]);
        }

        machine.install(&bytes, &drop).unwrap();
        let contents = ["4.linux", "4.initrd", "4.grub"].map(|name| fs::read_to_string(images.join(name)).unwrap());
        assert_eq!(contents, ["kernel", "initramfs", "start 'quiet'\n"]);
        assert_eq!(machine.status(), Some(UpgradeStatus::Pending("4".to_owned())));
    }

    #[test]
    fn the_status_says_why_the_boot_loader_has_skipped_an_image() {
        let machine = Machine::new();
        let status_line = || {
            let result = command(&machine.paths, &["trial-boot"]);
            assert!(result.is_ok(), "{result:?}");
            machine.status().unwrap().text(&"2".parse().unwrap())
        };
        let reboot = || appliance_status::update(&machine.paths, |status| status.upgrade = None).unwrap();
        machine.install(&file("4", b"image"), &drop).unwrap();
        assert_eq!(status_line(), "2; the next start tries 4");
        reboot();
        // Neither a cleanup nor a second run of the unit changes the line.
        fs::write(machine.root.path().join("esp/EFI/clusteros/3.new"), "").unwrap();
        for line in [status_line(), status_line()] {
            assert!(line.starts_with("2 again, because the boot loader has skipped 4: the firmware cannot"), "{line}");
        }

        let plan = machine.esp().facts().unwrap().mark_good(&"4".parse().unwrap());
        machine.esp().perform(&plan, None).unwrap();
        fs::write(machine.root.path().join("esp/EFI/clusteros/4.efi"), "damaged").unwrap();
        reboot();
        let text = status_line();
        assert!(text.ends_with("skipped 4: its files do not load; install it again"), "{text}");
        machine.install(&file("4", b"image"), &drop).unwrap();
        assert_eq!(machine.files(), ["2.efi", "4.efi", "clusteros-2.conf", "clusteros-4+3.conf"]);
        assert_eq!(status_line(), "2; the next start tries 4");

        // The boot loader of a stick does not see this ESP.
        reboot();
        let stick = |disks: &mut Disks| disks.boot = "/dev/sda".into();
        appliance_status::update(&machine.paths, |status| status.disks.iter_mut().for_each(stick)).unwrap();
        assert_eq!(status_line(), "2; the next start tries 4");
    }

    #[test]
    fn secure_boot_is_named_if_an_image_has_never_started() {
        for (firmware, is_named) in [(Firmware::Uefi, false), (Firmware::SecureBoot, true)] {
            let machine = Machine::new();
            machine.install(&file("4", b"image"), &drop).unwrap();
            let entries = machine.root.path().join("esp/loader/entries");
            fs::rename(entries.join("clusteros-4+3.conf"), entries.join("clusteros-4+0-3.conf")).unwrap();
            appliance_status::update(&machine.paths, |status| status.firmware = firmware).unwrap();

            command(&machine.paths, &["trial-boot"]).unwrap();

            let line = machine.status().unwrap().text(&"2".parse().unwrap());
            assert!(line.contains("it stopped before its units started"), "{line}");
            assert_eq!(line.contains("turn Secure Boot off"), is_named, "{line}");
        }
    }

    #[test]
    fn another_shim_than_that_of_the_image_is_noted_once_under_uefi() {
        // The SHA-256 of "abc".
        let checksum = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\n";
        for (firmware, shim, notes) in
            [(Firmware::Uefi, "abc", 0), (Firmware::Bios, "ab", 0), (Firmware::Uefi, "ab", 1)]
        {
            let machine = Machine::new();
            let root = machine.root.path();
            fs::rename(root.join("esp/EFI/clusteros/2.efi"), root.join("esp/EFI/clusteros/grub.cfg")).unwrap();
            for (path, text) in [
                ("usr/share/cluster-os/shim.sha256", checksum),
                ("esp/EFI/BOOT/BOOTX64.EFI", shim),
                ("esp/EFI/BOOT/BOOTAA64.EFI", shim),
            ] {
                fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
                fs::write(root.join(path), text).unwrap();
            }
            appliance_status::update(&machine.paths, |status| status.firmware = firmware).unwrap();

            for _ in 0..2 {
                command(&machine.paths, &["trial-boot"]).unwrap();
            }

            let problems = appliance_status::read(&machine.paths).unwrap().problems;
            assert_eq!(problems.len(), notes, "{firmware:?} {shim}: {problems:?}");
        }
    }

    #[test]
    fn an_image_on_trial_neither_lowers_nor_overwrites_the_next_baseline() {
        let machine = Machine::new();
        let own = Baseline { kubernetes: Some(Expectation::default()), ..Baseline::unknown("2".to_owned()) };
        for is_on_trial in [false, true] {
            appliance_status::update(&machine.paths, |status| status.is_trial_boot = is_on_trial).unwrap();
            health::store_baseline(&machine.paths, &own);
            machine.install(&file("4", b"image"), &drop).unwrap();
            health::update_baseline(&machine.paths, &"2".parse().unwrap(), &own);
            let stored = health::stored_baseline(&machine.paths).unwrap();
            assert_eq!(stored.version.as_str(), "4");
            assert_eq!(stored.kubernetes.is_some(), is_on_trial);
        }
    }

    #[test]
    fn an_abandoned_image_is_removed() {
        let machine = Machine::new();
        machine.install(&file("4", b"image"), &drop).unwrap();
        for (version, status) in [("3", UpgradeStatus::Pending("4".to_owned())), ("4", UpgradeStatus::Good)] {
            let result = command(&machine.paths, &["upgrade", "discard", version]);
            assert!(result.is_ok(), "{result:?}");
            assert_eq!(machine.status(), Some(status));
        }
        assert_eq!(machine.files(), ["2.efi", "clusteros-2.conf"]);
    }

    #[test]
    fn an_image_for_another_architecture_changes_nothing() {
        let machine = Machine::new();
        let before = machine.files();
        let cause = machine.install(&signed(1, "p riscv64", "4", b"image"), &drop).unwrap_err().to_string();
        assert!(cause.starts_with("it is for riscv64, and this machine is a"), "{cause}");
        assert_eq!(machine.files(), before);
    }

    #[test]
    fn an_image_that_would_end_kubernetes_is_refused() {
        let machine = Machine::new();
        let write = |path: PathBuf, text: &str| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let install = |supply: &str| machine.install(&file("4", &uki(&format!("CLUSTEROS_K3S={supply}\n"))), &drop);
        let program = machine.root.path().join("usr/bin/k3s");
        write(program.clone(), "");
        write(machine.root.path().join("usr/bin/conntrack"), "");
        write(machine.paths.node_yaml(), "roles: {k3s: true}");
        // k3s has never run.
        assert_eq!(install("nothing"), Ok(()));
        write(machine.paths.k3s_address(), "10.42.0.1");
        let message = install("tools").unwrap_err().to_string();
        assert!(message.contains("as roles.capabilities.k3s_binary in node.yaml"), "{message}");
        assert_eq!([install("program"), install("unknown")], [Ok(()), Ok(())]);
        assert!(!health::stored_baseline(&machine.paths).unwrap().lacked_k3s);

        let binary = format!("{{source: /k3s, sha256: {}}}", "a".repeat(64));
        write(machine.paths.node_yaml(), &format!("roles: {{k3s: true, capabilities: {{k3s_binary: {binary}}}}}"));
        assert_eq!(install("tools"), Ok(()));
        let message = install("nothing").unwrap_err().to_string();
        assert!(message.contains("--k3s-tools"), "{message}");
        write(machine.paths.node_yaml(), "roles: {k3s: false}");
        assert_eq!(install("nothing"), Ok(()));

        // A machine that has lost its k3s already still takes upgrades.
        write(machine.paths.node_yaml(), "roles: {k3s: true}");
        fs::remove_file(program).unwrap();
        assert_eq!(install("tools"), Ok(()));
        assert!(health::stored_baseline(&machine.paths).unwrap().lacked_k3s);
    }

    #[test]
    fn a_damaged_baseline_expects_the_kubernetes_of_the_configuration() {
        let machine = Machine::new();
        let paths = &machine.paths;
        for path in [paths.trial(), paths.k3s_address()] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "10.42.0.1").unwrap();
        }
        let expects = |roles: &str| {
            fs::write(paths.node_yaml(), format!("roles: {roles}")).unwrap();
            let baseline = health::in_place_of_damaged(paths, &"2".parse().unwrap()).unwrap();
            (baseline.kubernetes.is_some(), health::trial_includes_k3s(paths))
        };

        assert_eq!(expects("{k3s: false}"), (false, false));
        assert_eq!(expects("{k3s: true, enabled: [worker]}"), (true, true));
        assert_eq!(expects("{k3s: true, enabled: [server]}"), (true, false));
    }

    #[test]
    fn a_possible_migration_of_k3s_data_prevents_the_rollback_of_a_server() {
        let machine = Machine::new();
        let paths = &machine.paths;
        for path in [paths.k3s_address(), K3S_SETUP.path(paths), machine.root.path().join("usr/bin/conntrack")] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "10.42.0.1").unwrap();
        }
        // The child of another test could inherit this process's descriptor of the program, and keep it from running.
        let script = r"printf '#!/bin/sh\necho k3s version v1.36.2+k3s1\n' >usr/bin/k3s && chmod +x usr/bin/k3s";
        assert!(Command::new("sh").args(["-c", script]).current_dir(&machine.root).status().unwrap().success());

        let stays = |role: &str, minor: Option<u32>| {
            let version = minor.map(|minor| serde_json::json!({"minor": minor, "patch": 0, "revision": 1}));
            let setup =
                serde_json::json!({"version": version, "secrets_encryption": false, "flannel_external_ip": false});
            fs::write(K3S_SETUP.path(paths), setup.to_string()).unwrap();
            fs::write(paths.node_yaml(), format!("roles: {{k3s: true, enabled: [{role}]}}")).unwrap();

            let record = Record::new(Soak::installed("2".parse().unwrap(), None), Some(1));
            assert!(record.store(paths));
            soak::prepare(paths, &record.soak.version);
            FILE.intact(paths).unwrap().obstacle.is_some()
        };
        assert_eq!([Some(35), None, Some(36)].map(|minor| stays("server", minor)), [true, true, false]);
        assert!(!stays("worker", Some(35)));
    }

    #[test]
    fn a_changed_image_gets_no_entry() {
        let machine = Machine::new();
        let bytes = file("4", b"image");
        let short = &bytes[..bytes.len() - 1];
        for changed in [short, &[short, b"!"].concat(), &[&bytes, &b"!"[..]].concat()] {
            let message = machine.install(changed, &drop).unwrap_err().to_string();
            assert!(message.starts_with("its content is not what was signed"), "{message}");
        }

        // The file changes after its verification, or the disk returns other bytes. A pending image is gone by then.
        for (stage, path) in [(Stage::Write, "file"), (Stage::ReadBack, "esp/EFI/clusteros/4.efi")] {
            machine.install(&file("3", b"image"), &drop).unwrap();
            let damage = |transfer: Transfer| {
                if transfer.stage == stage {
                    fs::write(machine.root.path().join(path), short).unwrap();
                }
            };
            let message = machine.install(&bytes, &damage).unwrap_err().to_string();
            assert!(message.ends_with("this machine still boots 2"), "{message}");
            assert_eq!(machine.files(), ["2.efi", "clusteros-2.conf"]);
            assert_eq!(machine.status(), Some(UpgradeStatus::Good));
        }
    }

    #[test]
    fn a_machine_that_would_not_boot_the_image_refuses_it() {
        let machine = Machine::new();
        let cause = || machine.install(&file("4", b"image"), &drop).unwrap_err().to_string();
        let stick = Disks { boot: "/dev/sda".into(), node: "/dev/sdb".into(), ..Disks::default() };
        appliance_status::update(&machine.paths, |status| status.disks = Some(stick)).unwrap();
        assert_eq!(
            cause(),
            "this machine booted from /dev/sda, and the node is on /dev/sdb; take /dev/sda out, if it is still in, and reboot"
        );
        appliance_status::update(&machine.paths, |status| status.in_memory = Some("it is read-only".into())).unwrap();
        assert_eq!(cause(), "it is read-only");
    }
}
