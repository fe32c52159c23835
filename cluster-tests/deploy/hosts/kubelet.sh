#!/bin/bash
# The guest's job in the Kubernetes tests. kubernetes_cluster.py supplies its files and the other end of its network.
set -euo pipefail
[ -f images.tar ] || { echo "kubelet.sh runs only in the guest"; exit 64; }

# There is no default route, so neither the kubelet nor a pod reaches anything but the control plane.
modprobe --all virtio_net overlay
ip address add 10.40.0.2/24 dev eth0
ip link set eth0 up

mkdir -p /etc/cni/net.d volumes/{0..39}
cat >/etc/cni/net.d/pods.conflist <<'END'
{
  "cniVersion": "1.0.0",
  "name": "pods",
  "plugins": [{"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.41.0.0/24"}}]
}
END

# Each probe starts the runtime, and crun starts faster than runc.
cat >containerd.toml <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.BinaryName = "crun"
END
containerd --config containerd.toml --log-level warn &
until [ -S /run/containerd/containerd.sock ]; do sleep 1; done
ctr --namespace k8s.io images import images.tar

# The kubelet's own port, which serves `kubectl exec`, is open to the control plane without credentials.
cat >kubelet.yaml <<'END'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [10.40.0.1]
clusterDomain: cluster.local
makeIPTablesUtilChains: false
END
exec ./kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip 10.40.0.2
