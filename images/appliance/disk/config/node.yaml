# The configuration of this machine. All machines with the same key form one cluster. Lines that begin with # are notes.
# Save it as plain text with the name node.yaml. Indent with spaces. Keep the quotes where a line has them.
# Paste the key after "auth_key:" and a space, the same on each machine:
cluster:
  auth_key: 

# To make a key on macOS or Linux, in a terminal:
#   openssl rand -base64 32
# On Windows, in PowerShell:
#   $k = [byte[]]::new(32); [Security.Cryptography.RandomNumberGenerator]::Create().GetBytes($k); [Convert]::ToBase64String($k)

discovery:
  lan: true              # finds the other machines of this network by itself
  #node_name: kitchen    # else a name such as node-3f9a2c
  #expect: 3             # for Kubernetes, on each of the first three machines; or "bootstrap: true" on a single one

# A shell on this machine, as root. Without a value here there is none.
login:
  # Make an SSH key with "ssh-keygen -t ed25519", also on Windows, and paste the line of .ssh/id_ed25519.pub:
  # A second key goes on the next line, after four spaces.
  ssh_authorized_keys: 
  # For the screen and the serial port: what "openssl passwd -6" prints on Linux
  password_hash: 

# The ports that other computers may reach, such as [22, 80, 443, 30000-32767]. 22 is SSH. Those of the cluster itself
# are always open, and so is every port within the mesh.
firewall:
  allow: [22]

network:
  ntp: pool.ntp.org      # the time server; without this line, the one that DHCP names
  # The addresses of this machine, if not by DHCP. Each machine then needs a file of its own:
  #address: 192.168.1.10/24
  #gateway: 192.168.1.1
  #dns: 192.168.1.1

# To use a setting below, remove the # before each of its lines.

# Kubernetes. It also needs `expect` or `bootstrap` above:
#roles:
#  k3s: true

# Moves the system from the USB stick to the PC's only internal disk, if that is blank. For a used disk, write erase
# in place of if-empty: THE NEXT PC THAT BOOTS FROM THIS STICK THEN LOSES ALL DATA ON ITS DISK.
# The install changes erase back to if-empty. If the PC has several disks, its screen says how to name one.
#install: if-empty

# Where the machines report a fault, such as to a topic of ntfy that nobody can guess:
#alerts:
#  url: https://YOUR-SERVER/YOUR-TOPIC

# Nightly backups. Keep a copy of these lines off site:
#backup:
#  to: s3:https://YOUR-SERVER/YOUR-BUCKET
#  password: 'YOUR PASSWORD'
#  env: {AWS_ACCESS_KEY_ID: YOUR-ID, AWS_SECRET_ACCESS_KEY: YOUR-KEY}

# The zone of the times of backups, upgrades and jobs, if not UTC:
#time_zone: America/New_York

# Further disks, by mount point. `format: true` makes ext4 on a disk that is empty:
#disks:
#  /mnt/media: {label: media}
#  /data: {serial: S4EVNX0R, format: true}

# The driver of an Intel GPU, for pods that convert video:
#gpu: true
