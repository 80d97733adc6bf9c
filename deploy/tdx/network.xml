<!-- The libvirt network of claviger-vm@.service, with DHCP, DNS and NAT. Only the server and its VMs can connect into it.
     For another VM, add a host whose MAC and IP address end with the same two digits. -->
<network>
  <name>claviger</name>
  <bridge name="claviger" stp="off"/>
  <forward mode="nat"/>
  <ip address="10.71.0.1" prefix="24">
    <dhcp>
      <host mac="52:54:00:71:00:11" ip="10.71.0.11"/>
      <host mac="52:54:00:71:00:12" ip="10.71.0.12"/>
      <host mac="52:54:00:71:00:13" ip="10.71.0.13"/>
      <host mac="52:54:00:71:00:20" ip="10.71.0.20"/>
      <host mac="52:54:00:71:00:21" ip="10.71.0.21"/>
    </dhcp>
  </ip>
</network>
