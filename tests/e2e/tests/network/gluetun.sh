# The routing rules and the firewall of gluetun, for the tunnel tun0. They apply to the present network namespace.
# The server of the VPN may follow as an argument.
set -e
server=$1
# shellcheck disable=SC2046 # the words of the route
set -- $(ip -4 route show default)
gateway=$3 outer=$5
# shellcheck disable=SC2046 # the words of the address
set -- $(ip -4 -oneline address show "$outer")
ip rule add pref 100 from "${4%/*}" table 200
ip route add default via "$gateway" dev "$outer" table 200
nft add table ip vpn
for hook in input output; do
    nft "add chain ip vpn $hook { type filter hook $hook priority 0; policy drop; }"
    nft add rule ip vpn $hook ct state established,related accept
done
nft add rule ip vpn input iifname lo accept
nft 'add rule ip vpn output oifname { lo, tun0 } accept'
ip -4 route | while read -r subnet via link _; do
    [ "$via" = dev ] || continue
    ip rule add pref 98 to "$subnet" table main
    nft add rule ip vpn input iifname "$link" ip daddr "$subnet" accept
    nft add rule ip vpn output oifname "$link" ip daddr "$subnet" accept
done
if [ -n "$server" ]; then
    ip rule add pref 99 to "$server" ipproto 17 dport 1194 table 200
    nft add rule ip vpn output ip daddr "$server" udp dport 1194 accept
fi
ip rule add pref 101 not fwmark 51820 table 51820
