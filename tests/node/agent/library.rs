//! Compiles only if the library keeps its released paths: the names of 0.1.0c, and the modules of the other releases.
//! The upgrade notes say which are gone.
#![expect(unused_imports, reason = "the imports are the test")]

macro_rules! released {
    ($($($module:ident)::* { $($name:ident)+ })+) => {
        $(const _: () = { use clusteros_init::$($module::)*{$($name),+}; };)+
    };
}

released! {
    { say }
    agent { EXIT_CONFIG EXIT_INTERNAL EXIT_USAGE Failure NetworkCommand clock command config environment files hosts
        keyring network notify report seeds serf supervisor underlay }
    agent::gossip { Own follow join probe_and_join }
    agent::k3s { drain etcd evidence exposure inspection lan_address overlap readiness removal subprocess }
    agent::k3s::binary { demand select_at_boot supply }
    agent::k3s::virtual_ip { handover }
    agent::paths { Paths }
    agent::rpc { Client Error codec }
    agent::wg { Changes Device EndpointProber Error Link LinkStatus Links Mode Presence ProbeTarget Settings changes
        command down link_status owned presence repair restore up weight }
    agent::wg::forwarding { enable enable_host_ipv6 enable_ipv6 restore_host_ipv6 }
    appliance { channel image_findings reset }
    appliance::action { Action Range Step write_table }
    appliance::aliases { Aliases }
    appliance::boot { Boot Loader Outcome }
    appliance::config { edits legacy_last_good origins }
    appliance::config::change { CONFIRM_TIMEOUT_SECONDS NoTrial Procedure State Step }
    appliance::config::difference { Difference Effect }
    appliance::config::repair { Machine target used_name }
    appliance::config::shared { authoring follower history link peers view }
    appliance::config::source { Choice Listed choose select }
    appliance::config::store { FILE JOURNAL Write journaled recovery writes }
    appliance::console { Address Facts Page Peer Size Unit shutdown_page }
    appliance::data::disks { Drive Facts Obstacle Step Volume name next }
    appliance::data::emptiness { Bytes examine }
    appliance::data::k3s_files { IMAGE_DIRECTORY IMAGE_PREFIX MANIFEST_DIRECTORY REGISTRIES REGISTRY_DIRECTORY
        destination registries_mistake }
    appliance::data::pod_files { is_lost volumes_in_memory warning }
    appliance::disk_health { DataPartition }
    appliance::facts { DataArea Disk Facts Marker }
    appliance::fat { used_ranges }
    appliance::gpt { Copy decode encode unchecked_guid }
    appliance::guest_agent { Action Agent FREEZE_TIMEOUT_SECONDS Interface }
    appliance::install { Install Refusal Request SKIP_DISK }
    appliance::k3s_binary { ARCHITECTURE Action Facts Fault Keeper Origin Service select_at_boot }
    appliance::k3s_binary::program { HEADER_BYTES obstacle }
    appliance::k3s_binary::supply { Demand Supply }
    appliance::kernel_log { Filter Record }
    appliance::layout { BIOS BIOS_TYPE BOOT_CODE_BYTES CONFIG DATA DATA_NAME ESP Guid NewGuids Partition SECTOR_BYTES
        Table UNFORMATTED_NAME partition_path }
    appliance::network { NetworkState NextHop Prefix kernel_state }
    appliance::network::advertisement { Advertised DnsOption Value }
    appliance::network::assignment { Assignment Interface assignments }
    appliance::network::lease { Lease REQUESTED_OPTIONS }
    appliance::network::plan { BASE_METRIC LinkPlan Plan Vlan vlan_name }
    appliance::network::wanted { Item KernelState Route Step steps }
    appliance::nocloud { Applied Files Seed merge }
    appliance::nocloud::volume { Attachment Format is_unclaimed recognise }
    appliance::power { INPUT_EVENT_BYTES USAGE Urgency has_power_key is_power_press parse }
    appliance::status { ApplianceStatus Disks Problem Severity Subsystem }
    appliance::time { Follower chrony pause problems }
    applianced { command }
    boot { cgroup facts plan }
    cli { columns roff size svg }
    cluster { Delta Difference DuplicateTracker KeyCounts KeyDistribution KeyStep LocalNode Member Obstacle Original
        Peering Reconciler Refusal Roster Search Status Verified member search sightings verify }
    cluster::alerts { finding journal machine message post smart status view }
    cluster::clocks { Comparison Correction DATAGRAM_BYTES ESTABLISHED_SECS Nonce PORT Reading Source parse_reply reply
        request }
    cluster::k3s { Facts Finding Fix Need Role State TAG TagValues advice catalog certificates cgroups checker
        cluster_settings condition config_values configuration containerd containers disabled_components environment
        facts finding kubeconfig leftovers mounts plan probe ranges rename restore role server_choice snapshot steward
        stop_budget table token version warnings }
    cluster::k3s::address_change { DATABASE_DIR ETCD_WAL_DIR LanWatch Relocation SQLITE_FILE relocation remedy }
    cluster::k3s::drain { farewell objects outcome requests retirement }
    cluster::k3s::election { Ballot MAX_EXPECTED_SERVERS Server Step step }
    cluster::k3s::exposure { ApiPort Credential Exposure }
    cluster::k3s::removal { census messages quorum record }
    cluster::k3s::renewal { certificates lock }
    cluster::membership { Action Command Concern Configured Dispute EntryNode Event Guest GuestDevice GuestLine
        GuestRefusal GuestRequest KeyId KeySet KeyUse Ledger Membership NoResponse NodeProgress Order OrderStep Overview
        Profile Progress Reach Recorded Refused Renewal Reply Review Secret Setup Standing Status Stored TAG Ticket Wait
        is_guest_name }
    cluster::path_mtu { Outcome Path Schedule Search Step }
    cluster::pathfinder { Heartbeat MAX_MESSAGE_BYTES Message Note Outage Output PORT Path Pathfinder Route is_private }
    cluster::reconciler { Action CLOCK_STEP_SECS DeviceFailure Discovery Event History Host Lost Notice Now OwnRecord
        Probe Reconciler endpoints socket }
    cluster::summary { Kubernetes MAX_DATAGRAM_BYTES Nonce PORT Summary Usage parse_reply parse_request reply request }
    cluster::virtual_ip { election frame status }
    config { Advertise Cluster Config Discovery GOSSIP_PORT IdentityKeys Invalid K3s Mistake Networking NodeYaml Part
        Platform Roles WIREGUARD_PORT alerts auth_key disks environment firewall inherited joined k3s_binary network
        proxy shared tree upgrade virtual_ip warnings }
    config::value { KEY_ADVICE bytes cluster_key gossip_key name parts target }
    control { Change CompatInit Mode Node Recipient ReexecCounts Reload SignalAction Status TrialRun UnitStatus Usage
        WrapOptions calendar columns consumption line meaning roff svg systemd usage wrap }
    control::request { SIGNAL number read }
    control::signal { FORCE_RELOAD Mode QUIET_STATUS SIGNAL_ACTIONS SignalAction SignalRow meaning }
    control::status { FALLBACK_RUNTIME_DIR_PREFIXES HistoryEntry LOCK_FILE NOTIFY_DIR Node RUNTIME_DIR Status
        USER_RUNTIME_DIR_PREFIX UnitStatus VERSION number_of }
    ctl { run }
    ctl::display { metrics status_table unit_detail }
    ctl::display::calendar { TIME_FORMATS format_duration format_time parse parse_duration }
    ctl::display::excerpt { excerpt }
    ctl::display::key_help { help }
    ctl::display::lint { lint }
    ctl::display::systemd { CODES FAILURE INACTIVE MainExit NOT_ACTIVE NOT_INSTALLED NO_SUCH_UNIT OK SystemdState
        is_active is_failed is_starting_up matches_pattern result status strip_service_suffix system_state systemd_state
        unit_id unsupported_type }
    gossip { Detours Level Name problem }
    gossip::node { Action ConnectionId DIRECT_QUERY Event MAX_INBOUND_STREAMS Network Node NodeConfig UPGRADE_QUERY
        discovery_port host }
    gossip::rpc { EventFilter ForceLeave Join Level Line MemberFilter NewEvent NodeRequest NodeResponse OwnKey Secret
        Session Stats TagChange }
    gossip::serf { Config Coordinate Event KeyChange KeyOperation KeyOutcome KeyReport Member MemberEventKind Output
        QueryParams Refusal Reply Serf SerfStats SnapshotState SnapshotWrite Status }
    gossip::swim { Action Config Delegate Event LAN LOCAL Local Member Notice Outcome ProbeId Profile Queue Record State
        Swim WAN Warning retransmit_limit }
    gossip::wire { Layers Malformed Refusal }
    gossip::wire::coordinate { Coordinate DIMENSIONS }
    gossip::wire::crypt { AuthTag ENCRYPTION_OVERHEAD_BYTES Key KeyError Keyring MAX_KEYS NONCE_BYTES Version }
    gossip::wire::lzw { body compressed decompress decompressed }
    gossip::wire::message { Ack Addr Alive Dead IndirectPing Message Nack Ping PingSource Suspect VSN }
    gossip::wire::message::kind { ACK ALIVE COMPOUND COMPRESS CRC DEAD ENCRYPT ERROR INDIRECT_PING LABEL NACK PING
        PUSH_PULL SUSPECT USER }
    gossip::wire::msgpack { Extent Flavour Malformed Objects Pack Reader Unpack Writer gossiped read written }
    gossip::wire::packet { COMPOUND_OVERHEAD_BYTES MAX_PACKET_BYTES MAX_PARTS MIN_CHECKSUM_VERSION PART_OVERHEAD_BYTES
        Packet decode encode }
    gossip::wire::push_pull { MAX_NODES NodeState PushPull State }
    gossip::wire::serf { ConflictMember Filter Filters JoinIntent KeyRequest KeyResponse LeaveIntent PastEvent Query
        QueryResponse RING_SLOTS Relay Ring SerfMessage Slot UserEvent UserState }
    gossip::wire::serf::flag { ACK NO_BROADCAST }
    gossip::wire::stream { Incoming MAX_DIRECT_BYTES MAX_ENCRYPTED_BYTES MAX_STREAM_BYTES Reply Request direct
        direct_payload }
    gossip::wire::tags { MAX_TAGS_BYTES Tags decode encode encode_role }
    gossipd { run }
    jobs { Job JobSpec Jobs Offset Run Schedule ZoneOffset }
    jobs::schedule { ParseError SYNTAX_HINT Schedule Times }
    logd { HAND_OVER run }
    logd::file { FileEvent FileState LogFile Retention }
    logd::line { Item LineSplitter MAX_LINE_BYTES }
    logs { syslog usage }
    logs::line { Line PROCESS_MARKER TIMESTAMP_PREFIX_BYTES date escape escape_keeping_colours format_bare
        format_for_file format_for_terminal stamp text_after_time }
    mesh { Expelled Expulsion Identity Keyring NodeId Psk Record Subnet WgKey address_change expelled handshake hosts
        other_addresses overlap }
    mesh::address { MAX_ATTEMPTS NotASubnet Subnet address next }
    mesh::device_cache { apply_operations carry_over_handshakes force_keepalives needs_fresh_read restore_endpoints }
    mesh::endpoints { ATTEMPT_SECS Announced EndpointSelector SESSION_TIMEOUT_SECS has_live_session }
    mesh::firewall { guests ports reserved rule unblocking }
    mesh::keyring { Fingerprint Keyring MAC_BYTES MAX_KEYS NotAFingerprint Psk derive_hex format_fingerprints }
    mesh::peers { IDLE_KEEPALIVE_SECS NAT_KEEPALIVE_SECS NotAKey Observed ObservedPeer Operation PeerSpec WgKey diff
        network }
    mesh::record { FIRST_TAG MAX_ENDPOINTS Record RecordError SOFTWARE_TAG TAGS Tags VERSION fits keys }
    mesh::sealed { PairKey open seal }
    mesh::ula { MIN_MTU PREFIX_LENGTH address network }
    netconf { network }
    pid1 { run }
    rng { Rng SplitMix64 shuffle }
    sys { Errno address cgroup clock descriptor early exec_attributes inherited limit lock log_pipe logger mount poll
        power process terminal }
    sys::file { dnotify file_error kernel_files lock mount safe_directory }
    sys::machine { device kernel_module power }
    sys::memory { file splice_to_file trim }
    sys::pidfd { Pidfd reports_exit_status supports_kernel_reaping }
    sys::program { early_start entry_point inherited own_limits reexec snapshot_memfd }
    sys::seccomp { force_clone_fallback refuse }
    sys::signal { FAULTS FIRST_QUEUED MAX_SIGNAL Received SignalSet SignalState Signals block_all disable_kernel_reaping
        enable_kernel_reaping ignore_broken_pipes queue restore send send_all send_group }
    sys::socket { address dev_log fragmentation loopback notify_socket received_fds reply_source sd_notify }
    sys::spawn { cgroup exec_attributes failure log_pipe mark pid_file request worker_process }
    text { Encoding InvalidUtf8 PrintableWriter advice decode encoding format_mac from_hex hash in_place lines lookalike
        number printable replace_control to_hex utf16 }
    unit { Action Attributes Backoff DependencyNames Diagnostic Difference Errno Event Evidence ExitReason ExitRule
        GiveUp GiveUpAction Goal Health History IdMap Kill Kind Leftover Level Log Machine Milestones Need
        NewMainProcess Notice NotifyFrom Operation Options Pid Probe RECOVERED_AFTER Ready ReloadEffect ReloadResult
        Request RequestCounts Restart Rewrite Role ServiceResult Signal SignalScope Snapshot SpawnError Stage Table
        Target Time Transition Unit UnitId UnitState UnitView Verdict When advice assignment cgroup difference excerpt
        finish is_valid_name literal machine parse_table snapshot suggest table words }
    unit::account { Account group groups_of name user }
    unit::attributes { AUTH_KEY_VARIABLE Attributes CAPABILITIES DeniedAttribute Directory EnvFile Limit RESOURCES Stage
        UNLIMITED UserOrGroup }
    unit::duration { SYNTAX_HINT parse short }
    unit::env_file { Assignment Assignments ErrorKind MAX_FILE_BYTES MAX_VARIABLE_BYTES ParseError }
    unit::history { History MAX_TRANSITIONS Milestones Transition }
    unit::keys { KEYS Key }
    unit::messages { describe_exit errno_text format_duration not_granted }
    unit::notify { parse }
    unit::parser { MAX_TABLE_BYTES MAX_UNITS TOO_LARGE_MESSAGE is_valid_name parse_table }
    unit::signal { NEVER_FORWARDED RTMAX RTMIN SIGNALS name names parse }
    unit::size { SYNTAX_HINT parse }
    unit::stop_env { REASON_VARIABLE Reason StopContext TIMEOUT_VARIABLE variables }
    upgrade { Architecture Baseline BootEntry Manifest TrustedKeys UpgradeStatus Version boot_loader channel coordinator
        esp kernel_arguments ledger legacy_grub manifest participant pod_evidence progress releases rollout scheduler
        signers ssh_format ssh_signature trial turn uki window }
    upgrade::boot_entry { BOOT_ATTEMPTS BootEntry image_file_name is_on_trial is_retained rolled_back_from }
}
