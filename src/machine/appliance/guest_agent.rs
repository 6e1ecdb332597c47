//! The protocol of QEMU's guest agent (`qga/qapi-schema.json`), as far as a hypervisor needs it to show, back up and
//! shut down a machine, and to set its clock. No command runs a program, or reads or writes a file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};

use base::UnixTime;
use base::text::format_mac;
use units::unit::Goal;

/// A freeze ends by itself after this many seconds, because every writer waits for it, and the host may have crashed.
pub const FREEZE_TIMEOUT_SECONDS: u64 = 60;
/// A longer request is discarded.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// JSON never has this byte. It resets the parser of the other side.
const DELIMITER: u8 = 0xff;
const NANOS_PER_MILLI: u64 = 1_000_000;
const SHUTDOWN: &str = "guest-shutdown";
const COMMANDS: [&str; 11] = [
    "guest-fsfreeze-freeze",
    "guest-fsfreeze-status",
    "guest-fsfreeze-thaw",
    "guest-get-time",
    "guest-info",
    "guest-network-get-interfaces",
    "guest-ping",
    "guest-set-time",
    SHUTDOWN,
    "guest-sync",
    "guest-sync-delimited",
];

/// What the agent has to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Write these bytes to the port.
    Send(Vec<u8>),
    /// Freeze all file systems or none, and call [`Agent::frozen`].
    Freeze,
    /// Thaw all file systems, and call [`Agent::thawed`].
    Thaw,
    /// Thaw all file systems, because the freeze has timed out.
    EndFreeze,
    /// Call [`Agent::interfaces`].
    ListInterfaces,
    /// Call [`Agent::time`].
    GetTime,
    /// Set the clock to this time, or else to the hardware clock, and call [`Agent::time_set`].
    SetTime(Option<UnixTime>),
    /// Thaw all file systems, and shut down. The host expects no reply.
    Shutdown(Goal),
}

#[derive(Debug, Default)]
pub struct Interface {
    pub mac: Option<[u8; 6]>,
    pub addresses: Vec<(IpAddr, u32)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Freeze {
    #[default]
    Thawed,
    Until(Duration),
    /// The freeze has timed out. The host is told at its next thaw that its snapshot may be inconsistent.
    TimedOut,
}

/// The agent. Times count from its start.
#[derive(Debug, Default)]
pub struct Agent {
    input: Vec<u8>,
    /// The `id` of the present request, which its reply repeats.
    id: Option<Value>,
    reply: Option<Vec<u8>>,
    freeze: Freeze,
}

impl Agent {
    /// Takes bytes from the port.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.input.extend(bytes);
    }

    /// The time at which [`Agent::next`] has an action even without further input.
    pub const fn deadline(&self) -> Option<Duration> {
        if let Freeze::Until(deadline) = self.freeze { Some(deadline) } else { None }
    }

    /// The next action; `None` if the agent waits for input.
    pub fn next(&mut self, elapsed: Duration) -> Option<Action> {
        loop {
            if let Some(reply) = self.reply.take() {
                return Some(Action::Send(reply));
            }
            if self.deadline().is_some_and(|deadline| elapsed >= deadline) {
                self.freeze = Freeze::TimedOut;
                return Some(Action::EndFreeze);
            }
            let request = self.take_request()?;
            self.id = request.get("id").cloned();
            if let Some(action) = self.handle(&request) {
                return Some(action);
            }
        }
    }

    /// Reports the number of frozen file systems.
    pub fn frozen(&mut self, elapsed: Duration, result: base::Result<usize>) {
        let deadline = elapsed.saturating_add(Duration::from_secs(FREEZE_TIMEOUT_SECONDS));
        self.freeze = if result.is_ok() { Freeze::Until(deadline) } else { Freeze::Thawed };
        self.answer(result.map(Value::from));
    }

    /// Reports the number of thawed file systems.
    pub fn thawed(&mut self, count: usize) {
        let freeze = std::mem::take(&mut self.freeze);
        self.answer(match freeze {
            Freeze::TimedOut => Err(base::Error::new(format!(
                "the freeze has ended after {FREEZE_TIMEOUT_SECONDS} s; a later snapshot is as after a crash"
            ))),
            Freeze::Thawed | Freeze::Until(_) => Ok(count.into()),
        });
    }

    /// Reports the clock's time.
    pub fn time(&mut self, now: UnixTime) {
        self.answer(Ok(now.millis().saturating_mul(NANOS_PER_MILLI).into()));
    }

    /// Reports whether the clock is set.
    pub fn time_set(&mut self, result: base::Result<()>) {
        self.answer(result.map(|()| json!({})));
    }

    /// Reports the interfaces by name.
    pub fn interfaces(&mut self, result: base::Result<BTreeMap<String, Interface>>) {
        self.answer(result.map(|interfaces| interfaces.into_iter().map(interface_json).collect()));
    }

    /// Removes the first request from the input; `None` if it is not complete. Invalid JSON gives `Value::Null`, and is
    /// discarded up to the next line or delimiter.
    fn take_request(&mut self) -> Option<Value> {
        loop {
            let delimiter = self.input.iter().position(|byte| *byte == DELIMITER);
            let part = self.input.get(..delimiter.unwrap_or(self.input.len()))?;
            let mut values = serde_json::Deserializer::from_slice(part).into_iter::<Value>();
            // The number of bytes to remove, and the request that they contain.
            let (length, request) = match (values.next(), delimiter) {
                (Some(Ok(request)), _) => (values.byte_offset(), Some(request)),
                (Some(Err(error)), _) if !error.is_eof() => {
                    let lines = part.split_inclusive(|byte| *byte == b'\n').take(error.line().max(1));
                    (lines.map(<[u8]>::len).sum(), Some(Value::Null))
                }
                (_, Some(delimiter)) => (delimiter + 1, None),
                (_, None) if part.len() > MAX_REQUEST_BYTES => (part.len(), Some(Value::Null)),
                (_, None) => return None,
            };

            self.input.drain(..length);
            if request.is_some() {
                return request;
            }
        }
    }

    /// Answers a request, or returns the action that it needs.
    fn handle(&mut self, request: &Value) -> Option<Action> {
        let is_frozen = self.deadline().is_some();
        let Some(name) = request.get("execute").and_then(Value::as_str) else {
            self.answer(Err("the request is no JSON object with the member 'execute'".into()));
            return None;
        };

        let result = match name {
            "guest-ping" => Ok(json!({})),
            "guest-sync" | "guest-sync-delimited" => {
                let id = request.pointer("/arguments/id").filter(|id| id.is_number());
                id.cloned().ok_or_else(|| "the argument 'id' is no number".into())
            }
            "guest-info" => {
                let commands =
                    COMMANDS.map(|name| json!({"name": name, "enabled": true, "success-response": name != SHUTDOWN}));
                Ok(json!({"version": env!("CARGO_PKG_VERSION"), "supported_commands": commands}))
            }
            "guest-network-get-interfaces" => return Some(Action::ListInterfaces),
            "guest-fsfreeze-status" => Ok(if is_frozen { "frozen" } else { "thawed" }.into()),
            "guest-fsfreeze-freeze" if is_frozen => Err("the file systems are frozen already".into()),
            "guest-fsfreeze-freeze" => return Some(Action::Freeze),
            "guest-fsfreeze-thaw" => return Some(Action::Thaw),
            "guest-get-time" => return Some(Action::GetTime),
            // Setting the time writes to the disk. That write would block until a thaw, which only this agent can
            // perform.
            "guest-set-time" if is_frozen => Err("the file systems are frozen; thaw them first".into()),
            "guest-set-time" => match request.pointer("/arguments/time") {
                Some(time) => match time.as_u64() {
                    Some(nanos) => return Some(Action::SetTime(Some(UnixTime::from_millis(nanos / NANOS_PER_MILLI)))),
                    None => Err("the argument 'time' is no number of nanoseconds since 1970".into()),
                },
                None => return Some(Action::SetTime(None)),
            },
            SHUTDOWN => match request.pointer("/arguments/mode").map_or(Some("powerdown"), Value::as_str) {
                Some("powerdown") => return Some(self.shut_down(Goal::PowerOff)),
                Some("reboot") => return Some(self.shut_down(Goal::Reboot)),
                Some("halt") => return Some(self.shut_down(Goal::Halt)),
                _ => Err("the mode is none of powerdown, reboot and halt".into()),
            },
            _ => {
                // This error class makes libvirt skip an optional command.
                self.send(
                    "error",
                    json!({"class": "CommandNotFound", "desc": format!("this agent has no command {name}")}),
                );
                return None;
            }
        };

        self.answer(result);
        if name == "guest-sync-delimited" {
            self.reply.get_or_insert_default().insert(0, DELIMITER);
        }
        None
    }

    const fn shut_down(&mut self, goal: Goal) -> Action {
        self.freeze = Freeze::Thawed;
        Action::Shutdown(goal)
    }

    fn answer(&mut self, result: base::Result<Value>) {
        match result {
            Ok(value) => self.send("return", value),
            Err(cause) => self.send("error", json!({"class": "GenericError", "desc": cause.to_string()})),
        }
    }

    fn send(&mut self, member: &str, value: Value) {
        let mut members = vec![(member, value)];
        if let Some(id) = self.id.take() {
            members.push(("id", id));
        }
        let reply: Value = members.into_iter().collect();
        self.reply = Some(format!("{reply}\n").into_bytes());
    }
}

fn interface_json((name, Interface { mac, addresses }): (String, Interface)) -> Value {
    let mac = format_mac(&mac.unwrap_or_default());
    json!({"name": name, "hardware-address": mac, "ip-addresses": Value::from_iter(addresses.iter().map(address_json))})
}

fn address_json((address, prefix): &(IpAddr, u32)) -> Value {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    json!({"ip-address": address.to_string(), "ip-address-type": family, "prefix": prefix})
}

#[cfg(test)]
mod tests {
    use super::{Action, Agent, COMMANDS, Duration, FREEZE_TIMEOUT_SECONDS, Interface, MAX_REQUEST_BYTES};

    /// The replies and the other actions that `input` causes at `now`. The delimiter shows as U+FFFD.
    fn run(agent: &mut Agent, now: u64, input: &[u8]) -> String {
        let now = Duration::from_secs(now);
        agent.receive(input);
        let mut output = String::new();
        while let Some(action) = agent.next(now) {
            match action {
                Action::Send(bytes) => output += &String::from_utf8_lossy(&bytes),
                Action::Freeze => agent.frozen(now, Ok(2)),
                Action::Thaw => agent.thawed(2),
                Action::ListInterfaces => {
                    let addresses = vec![("10.0.0.7".parse().unwrap(), 24)];
                    agent.interfaces(Ok([("eth0".into(), Interface { mac: Some([10; 6]), addresses })].into()));
                }
                Action::SetTime(time) => output += &format!("SetTime({:?})", time.map(|time| time.millis())),
                other => output += &format!("{other:?}"),
            }
        }
        output
    }

    fn execute(agent: &mut Agent, now: u64, name: &str) -> String {
        run(agent, now, format!(r#"{{"execute": "{name}"}}"#).as_bytes())
    }

    #[test]
    fn the_requests_of_proxmox_are_answered_however_they_are_split() {
        let input = b"{\"execute\":\"guest-sync-delimited\",\"arguments\":{\"id\":41}}\n\
                      {\"arguments\":{},\"execute\":\"guest-ping\"}\n";
        for size in 1..=input.len() {
            let mut agent = Agent::default();
            let output: String = input.chunks(size).map(|chunk| run(&mut agent, 0, chunk)).collect();
            assert_eq!(output, "\u{fffd}{\"return\":41}\n{\"return\":{}}\n", "{size}");
        }
    }

    #[test]
    fn a_broken_request_does_not_spoil_the_next() {
        let sync = br#"{"execute":"guest-sync","arguments":{"id":7},"id":"a"}"#;
        let long = [b"\"", &[b'x'; MAX_REQUEST_BYTES][..]].concat();
        for broken in [&b"{\"execute\":\"gue\xff"[..], b"\n\nnonsense {\n", b"[1]", b"{\"a\n", b"\xff\xff", &long] {
            let mut agent = Agent::default();
            let text = run(&mut agent, 0, broken);
            assert!(!text.contains("return"), "{text}");
            let reply: serde_json::Value = serde_json::from_str(&run(&mut agent, 0, sync)).unwrap();
            assert_eq!(reply, serde_json::json!({"return": 7, "id": "a"}));
        }
    }

    #[test]
    fn only_the_listed_commands_exist() {
        for name in COMMANDS {
            assert!(!execute(&mut Agent::default(), 0, name).contains("CommandNotFound"), "{name}");
        }
        for name in ["guest-exec", "guest-file-open", "guest-set-user-password", "guest-ssh-add-authorized-keys"] {
            assert!(execute(&mut Agent::default(), 0, name).contains("CommandNotFound"), "{name}");
        }
        let listed = execute(&mut Agent::default(), 0, "guest-network-get-interfaces");
        for member in [r#""hardware-address":"0a:0a:0a:0a:0a:0a""#, r#""ip-address":"10.0.0.7""#, r#""prefix":24"#] {
            assert!(listed.contains(member), "{listed}");
        }
    }

    #[test]
    fn a_freeze_ends_by_itself_and_the_host_learns_of_it() {
        let agent = &mut Agent::default();
        assert_eq!(execute(agent, 5, "guest-fsfreeze-freeze"), "{\"return\":2}\n");

        // A second request must not prolong the freeze.
        let text = execute(agent, 50, "guest-fsfreeze-freeze");
        assert!(text.contains("frozen already"), "{text}");
        assert_eq!(execute(agent, 4 + FREEZE_TIMEOUT_SECONDS, "guest-fsfreeze-status"), "{\"return\":\"frozen\"}\n");

        assert_eq!(run(agent, 5 + FREEZE_TIMEOUT_SECONDS, b""), "EndFreeze");
        assert_eq!(execute(agent, 99, "guest-fsfreeze-status"), "{\"return\":\"thawed\"}\n");
        let text = execute(agent, 99, "guest-fsfreeze-thaw");
        assert!(text.contains("has ended after 60 s"), "{text}");

        execute(agent, 100, "guest-fsfreeze-freeze");
        assert_eq!(execute(agent, 101, "guest-fsfreeze-thaw"), "{\"return\":2}\n");
        assert_eq!(agent.deadline(), None);
    }

    #[test]
    fn the_time_is_set_unless_it_is_invalid_or_the_disk_is_frozen() {
        let agent = &mut Agent::default();
        let mut with = |time: &str| {
            run(agent, 0, format!(r#"{{"execute": "guest-set-time", "arguments": {{"time": {time}}}}}"#).as_bytes())
        };

        assert_eq!(with("1800000000123456789"), "SetTime(Some(1800000000123))");
        for time in ["-1", "1.5", "null", "\"now\"", "1e30"] {
            assert!(with(time).contains("no number of nanoseconds"), "{time}");
        }

        assert_eq!(execute(agent, 0, "guest-set-time"), "SetTime(None)");
        execute(agent, 0, "guest-fsfreeze-freeze");
        let text = execute(agent, 0, "guest-set-time");
        assert!(text.contains("thaw them first"), "{text}");
    }

    #[test]
    fn a_shutdown_has_a_mode_and_no_reply() {
        let with = |mode: &str| {
            let request = format!(r#"{{"execute": "guest-shutdown", "arguments": {{"mode": "{mode}"}}}}"#);
            run(&mut Agent::default(), 0, request.as_bytes())
        };
        assert_eq!(execute(&mut Agent::default(), 0, "guest-shutdown"), "Shutdown(PowerOff)");
        assert_eq!(with("reboot"), "Shutdown(Reboot)");
        let text = with("sleep");
        assert!(text.contains("GenericError"), "{text}");
    }
}
