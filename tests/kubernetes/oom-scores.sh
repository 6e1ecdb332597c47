# Lets a real k3s start pods on a host without CAP_SYS_RESOURCE, where runc cannot lower their oom_score_adj.
# shellcheck shell=bash

# CAP_SYS_RESOURCE is bit 24 of the bounding set.
has_sys_resource() { (($(sed -n 's/^CapBnd:\t/0x/p' /proc/self/status) >> 24 & 1)); }

# `restrict_oom_scores DATA_DIR` writes a template for containerd. node-agent makes this setting itself only for
# containerd 2. For an older one, it tells the owner to write such a template.
restrict_oom_scores() {
    install -D -m 644 /dev/stdin "$1/agent/etc/containerd/config.toml.tmpl" <<'END'
[plugins.cri]
  restrict_oom_score_adj = true
  stream_server_address = "127.0.0.1"
  stream_server_port = "10010"
  sandbox_image = "{{ .NodeConfig.AgentConfig.PauseImage }}"
[plugins.cri.cni]
  bin_dir = "{{ .NodeConfig.AgentConfig.CNIBinDir }}"
  conf_dir = "{{ .NodeConfig.AgentConfig.CNIConfDir }}"
[plugins.cri.containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
END
}
