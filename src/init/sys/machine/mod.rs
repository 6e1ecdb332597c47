//! What only a machine needs: devices, kernel modules, and power.

pub mod device;
pub mod kernel_module;
pub mod power;
