//! The resource limits of a unit: the knobs of its cgroup, and the values written to them.

use crate::unit::named_enum::named;

named! {
    /// A knob of a cgroup, named by its key in the table.
    #[derive(Default)]
    pub enum Knob {
        /// The hard limit of its memory.
        #[default]
        MemoryMax = "memory-max",
        /// The limit above which the kernel reclaims its memory.
        MemoryHigh = "memory-high",
        /// The limit of its CPU time in each period.
        CpuMax = "cpu-max",
        /// Its share of the CPUs while they are busy.
        CpuWeight = "cpu-weight",
        /// The maximum number of its processes and threads.
        PidsMax = "pids-max",
        /// Its share of the disk while that is busy.
        IoWeight = "io-weight",
    }
}

impl Knob {
    /// The name of its file in a cgroup (Documentation/admin-guide/cgroup-v2.rst of the kernel).
    pub const fn file(self) -> &'static str {
        match self {
            Knob::MemoryMax => "memory.max",
            Knob::MemoryHigh => "memory.high",
            Knob::CpuMax => "cpu.max",
            Knob::CpuWeight => "cpu.weight",
            Knob::PidsMax => "pids.max",
            Knob::IoWeight => "io.weight",
        }
    }

    /// The value in a new cgroup.
    pub const fn default(self) -> &'static str {
        match self {
            Knob::MemoryMax | Knob::MemoryHigh | Knob::CpuMax | Knob::PidsMax => "max",
            Knob::CpuWeight => "100",
            Knob::IoWeight => "default 100",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setting {
    pub knob: Knob,
    /// The value in the syntax of the kernel.
    pub text: String,
}
