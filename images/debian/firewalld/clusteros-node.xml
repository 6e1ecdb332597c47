<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Cluster node</short>
  <description>Gossip and WireGuard between the nodes. Also put wg0 into the zone "trusted".</description>
  <port protocol="tcp" port="7946"/>
  <port protocol="udp" port="7946"/>
  <port protocol="udp" port="51820"/>
</service>
