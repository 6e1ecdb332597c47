//! Parses `/proc/PID/stat` (proc_pid_stat(5)) without allocating.

/// `PF_FORKNOEXEC` of linux/sched.h: the process has not called exec since it was forked.
const PF_FORKNOEXEC: u32 = 0x40;

/// `PF_KTHREAD` of linux/sched.h: the process is a kernel thread.
const PF_KTHREAD: u32 = 0x0020_0000;

/// The fields of `/proc/PID/stat` that the programs use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcStat<'a> {
    /// The name of the process (`comm`). A process can set it to any bytes, so it may not be UTF-8.
    pub comm: &'a [u8],
    /// Whether the process is a zombie, or is being reaped.
    pub has_exited: bool,
    /// The pid of the parent; 0 if the parent is outside the pid namespace.
    pub parent: i32,
    /// The id of the process group.
    pub group: i32,
    /// The kernel's `PF_*` flags.
    flags: u32,
    /// The start time in clock ticks since boot.
    pub start_time: u64,
    /// The wait status of a process that has exited. The kernel shows 0 to a reader without ptrace access. `None` if
    /// the line ends before this field.
    pub wait_status: Option<i32>,
}

impl ProcStat<'_> {
    /// Parses the content of the file; `None` if it is malformed, or ends before the start time.
    pub fn parse(stat: &[u8]) -> Option<ProcStat<'_>> {
        // The kernel does not escape the name, but no other field contains a parenthesis. So the name extends from the
        // first opening parenthesis to the last closing one.
        let open = stat.iter().position(|byte| *byte == b'(')?;
        let close = stat.iter().rposition(|byte| *byte == b')')?;
        let comm = stat.get(open + 1..close)?;
        let after_comm = std::str::from_utf8(stat.get(close + 1..)?).ok()?;
        // Fields are numbered as in the man page, where the first one after the name is 3.
        let field = |number: usize| after_comm.split_ascii_whitespace().nth(number - 3);
        Some(ProcStat {
            comm,
            has_exited: matches!(field(3)?, "Z" | "X"),
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            flags: field(9)?.parse().ok()?,
            start_time: field(22)?.parse().ok()?,
            wait_status: field(52).and_then(|status| status.parse().ok()),
        })
    }

    /// Whether the process has called exec since it was forked.
    pub fn has_execed(&self) -> bool {
        self.flags & PF_FORKNOEXEC == 0
    }

    pub fn is_kernel_thread(&self) -> bool {
        self.flags & PF_KTHREAD != 0
    }
}

#[cfg(test)]
mod tests {
    use super::ProcStat;

    /// A line of 52 fields, with the parent 1, the group 5, the start time 4242 and the wait status 768.
    fn line(comm: &[u8], state: &str, flags: u32) -> Vec<u8> {
        let fields = format!(") {state} 1 5 7 0 -1 {flags} {}4242 {}768\n", "10 ".repeat(12), "23 ".repeat(29));
        [b"7 (", comm, fields.as_bytes()].concat()
    }

    #[test]
    fn the_name_may_contain_any_bytes() {
        let names: [&[u8]; 9] =
            [b"sh", b"", b"a b  c ", b"(sd-pam)", b")", b"((", b"a) Z 9 9 (b", b"a\nb\n", b"\xff\xc3) \x80"];

        for comm in names {
            let expected = ProcStat {
                comm,
                has_exited: false,
                parent: 1,
                group: 5,
                flags: 4_194_304,
                start_time: 4242,
                wait_status: Some(768),
            };
            assert_eq!(ProcStat::parse(&line(comm, "S", 4_194_304)), Some(expected));
        }
    }

    #[test]
    fn only_zombies_and_dead_processes_have_exited() {
        for (state, expected) in [("R", false), ("D", false), ("T", false), ("I", false), ("Z", true), ("X", true)] {
            assert_eq!(ProcStat::parse(&line(b"sh", state, 0)).unwrap().has_exited, expected, "{state}");
        }
    }

    #[test]
    fn flags_show_kernel_threads_and_forks_without_exec() {
        for (flags, expected) in [(2_129_984, (true, false)), (4_194_368, (false, false)), (4_194_560, (false, true))] {
            let line = line(b"sh", "S", flags);
            let stat = ProcStat::parse(&line).unwrap();
            assert_eq!((stat.is_kernel_thread(), stat.has_execed()), expected, "{flags}");
        }
    }

    #[test]
    fn the_wait_status_is_field_52_whatever_the_length_of_the_line() {
        let longer = [line(b"sh", "Z", 0).trim_ascii_end(), b" 99\n"].concat();
        assert_eq!(ProcStat::parse(&longer).unwrap().wait_status, Some(768));
        // A process that is being reaped has the group -1.
        let shorter = ProcStat::parse(b"7 (sh) X 0 -1 -1 0 -1 0 1 0 0 0 0 0 0 0 20 0 1 0 4242 1000 100").unwrap();
        assert_eq!(shorter.group, -1);
        assert_eq!(shorter.start_time, 4242);
        assert_eq!(shorter.wait_status, None);
    }

    #[test]
    fn malformed_and_truncated_lines_are_refused() {
        let numbers = " S 1 5 7 0 -1 0 1 0 0 0 0 0 0 0 20 0 1 0 4242";
        assert!(ProcStat::parse(format!("7 (a){numbers}").as_bytes()).is_some());
        for start in ["", "7 (a", "7 a)", "7 )a(", "7 (a) S x"] {
            assert_eq!(ProcStat::parse(format!("{start}{numbers}").as_bytes()), None, "{start}");
        }
        let whole = line(b"a) b", "S", 0);
        let start_time = whole.windows(4).position(|bytes| bytes == b"4242").unwrap();
        for length in 0..=whole.len() {
            assert_eq!(ProcStat::parse(&whole[..length]).is_some(), length > start_time, "{length}");
        }
    }
}
