# Learners of two A3 Mega nodes on GKE, connected by GPUDirect-TCPXO. Written from Google's manifests, and not tested on a cloud.
# The default image needs NVIDIA's driver R580 or later: create the node pools with gpu-driver-version=latest.
#
# The cluster needs eight additional networks, Google's NCCL plugin installer and its NRI device injector. The chart needs
# podPolicy.hostAccess=true. Use the daemon's version that Google lists for the installed plugin. See docs/network-reference.md.
# Google qualifies that plugin for one version of NCCL, and PyTorch's wheels load their own, so you may need --image.
# The node's profile configures NCCL, so in the script's folder:
#
#     diloco submit gke-gpudirect.yaml --data CLAIM -- bash -c '. "$NCCL_LIB_DIR/nccl-env-profile.sh" && exec torchrun train.py'
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: gke-gpudirect}
spec:
  training: {tokenBudget: 200B}
  learners:
    pools:
    - name: a3-mega
      replicas: 4
      podsPerLearner: 2
      gang: {topologyKey: topology.kubernetes.io/zone}
      template:
        metadata:
          annotations:
            devices.gke.io/container.tcpxo-daemon: >-
              [{path: /dev/nvidia0}, {path: /dev/nvidia1}, {path: /dev/nvidia2}, {path: /dev/nvidia3}, {path: /dev/nvidia4},
              {path: /dev/nvidia5}, {path: /dev/nvidia6}, {path: /dev/nvidia7}, {path: /dev/nvidiactl}, {path: /dev/nvidia-uvm},
              {path: /dev/dmabuf_import_helper}]
            networking.gke.io/default-interface: eth0
            networking.gke.io/interfaces: >-
              [{"interfaceName": "eth0", "network": "default"},
              {"interfaceName": "eth1", "network": "vpc1"}, {"interfaceName": "eth2", "network": "vpc2"},
              {"interfaceName": "eth3", "network": "vpc3"}, {"interfaceName": "eth4", "network": "vpc4"},
              {"interfaceName": "eth5", "network": "vpc5"}, {"interfaceName": "eth6", "network": "vpc6"},
              {"interfaceName": "eth7", "network": "vpc7"}, {"interfaceName": "eth8", "network": "vpc8"}]
        spec:
          nodeSelector: {cloud.google.com/gke-accelerator: nvidia-h100-mega-80gb}
          initContainers:
          - name: tcpxo-daemon
            restartPolicy: Always              # A sidecar, which ends with the learner.
            image: us-docker.pkg.dev/gce-ai-infra/gpudirect-tcpxo/tcpgpudmarxd-dev:v1.0.21
            command: [/bin/sh, -c, 'chmod 755 $0 && exec $0 --num_hops=2 --num_nics=8 --uid= --alsologtostderr', /fts/entrypoint_rxdm_container.sh]
            env:
            - {name: LD_LIBRARY_PATH, value: /usr/local/nvidia/lib64}
            securityContext:
              capabilities: {add: [NET_ADMIN, NET_BIND_SERVICE]}
              runAsUser: 0                     # Only root keeps an added capability.
            volumeMounts:
            - {name: nvidia, mountPath: /usr/local/nvidia/lib64}
            - {name: sys, mountPath: /hostsysfs}
            - {name: proc-sys, mountPath: /hostprocsysfs}
          containers:
          - name: learner
            command: [bash, -c, '. "$NCCL_LIB_DIR/nccl-env-profile.sh" && exec torchrun train.py']
            env:
            - {name: NCCL_NET, value: FasTrak} # NCCL fails instead of falling back to sockets.
            - {name: NCCL_LIB_DIR, value: /usr/local/nvidia/lib64}
            - {name: LD_LIBRARY_PATH, value: /usr/local/nvidia/lib64}
            - {name: NCCL_FASTRAK_LLCM_DEVICE_DIRECTORY, value: /dev/aperture_devices}
            resources:
              limits: {nvidia.com/gpu: "8"}
            securityContext: {runAsUser: 0}    # As in Google's manifests.
            volumeMounts:
            - {name: nvidia, mountPath: /usr/local/nvidia/lib64}
            - {name: aperture-devices, mountPath: /dev/aperture_devices}
          volumes:
          - {name: nvidia, hostPath: {path: /home/kubernetes/bin/nvidia/lib64}}
          - {name: sys, hostPath: {path: /sys}}
          - {name: proc-sys, hostPath: {path: /proc/sys}}
          - {name: aperture-devices, hostPath: {path: /dev/aperture_devices}}
