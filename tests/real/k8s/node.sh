#!/bin/bash
# Runs a node as process 1 of its own namespaces. Usage: node.sh NUMBER DIRECTORY IMAGES
# `Cluster.add_node` has written the configuration into DIRECTORY, and connects eth0 after this script has started.
set -eu
number=$1 directory=$2 images=$3

hostname "node$number"
for private in /run /var/lib; do
  mount -t tmpfs tmpfs $private
done
mount --bind "$directory/log" /var/log

# Kernel settings outside net/ are machine-wide. The kubelet insists on writing six of them, so it gets copies.
for tree in /proc/sys/*; do
  [ "$tree" = /proc/sys/net ] || mount --bind -o ro "$tree" "$tree"
done
for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
  [ -e /proc/sys/$setting ] || continue
  cat /proc/sys/$setting > "$directory/${setting//\//.}"
  mount --bind "$directory/${setting//\//.}" /proc/sys/$setting
done
mount --make-rshared /

until ip link show eth0 > /dev/null 2>&1; do sleep 0.1; done
ip link set lo up
ip address add "10.77.0.1$number/24" dev eth0
ip link set eth0 up
echo 1 > /proc/sys/net/ipv4/ip_forward
for other in {1..9}; do
  [ "$other" = "$number" ] || ip route add "10.78.$other.0/24" via "10.77.0.1$other"
done

containerd --config "$directory/containerd.toml" &
until ctr version > /dev/null 2>&1; do sleep 0.5; done
ctr --namespace k8s.io images import "$images"
kubelet --config "$directory/kubelet.json" --kubeconfig "$KUBECONFIG" --node-ip "10.77.0.1$number" \
  --root-dir "$directory/kubelet" --cert-dir "$directory/certs" --housekeeping-interval 60s &
wait
