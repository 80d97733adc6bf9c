# A Confidential Containers pod that gets a key at startup, and renewed secrets and certificates from a sidecar.
# Replace CLUSTER_ID, POLICY_ID and the image, and then run genpolicy: see docs/how-to/kubernetes.md.
apiVersion: v1
kind: Pod
metadata:
  name: shop
  annotations:
    io.katacontainers.config.hypervisor.kernel_params: agent.guest_components_rest_api=all
    # gzip -n <initdata.toml | base64 -w0. Its agent policy forbids exec, and starts no container until genpolicy replaces it.
    io.katacontainers.config.hypervisor.cc_init_data: H4sIAAAAAAAAA4WSTUvDQBCG7/kVQzz0IqGiBxF6kLZ6lVbwICJjMmkXNztxdqLNv3e2H6koxUNCmH12Zvd580kSHQeYQD4uLopxnqFfsThdN6kW13h5fZVn2XOFii9Z3rJ3ZV8IrTg3YDQaZS2W77gisCfo6w7IsjN4XBOsOSo0nb0CK0gXoOSmwVBFcAHUiJarc+gigdMIUW0JpbIPIWziObCAUOuxJKNdhP38rKIaO68w31D5IFxSjAv66Mgm3UygRh9pYBaE1XLb8CTyZDemf5gl6cN2+kni1nv+2q/GO3TehdVuy5E1MfNPkt5EBEUXSIDrgwkoMQC/pfrWxzv1sTCRw8UTKFSzUHIlhgQ+diqs+cIcWxB73JLtuRMw5a5OZ1YefDqFL8vZmOQWFTAdPwJtsFTf7za6xmKNYLEMyR3lT82X0vQw/qSXKbf9nfP0BxiI+1SfkfXxP3NU6Y5dZlYU7pd2hjfe/KbSn/gNm6pQY80CAAA=
spec:
  runtimeClassName: kata-qemu-tdx # or kata-qemu-snp, with --pod=snp
  enableServiceLinks: false
  securityContext:
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
  containers:
    - name: app
      image: registry.example/shop@sha256:0000000000000000000000000000000000000000000000000000000000000000
      command:
        - /usr/bin/claviger-guest
        - run
        - --pod=tdx
        - --cluster-id=CLUSTER_ID
        - --policy=POLICY:POLICY_ID
        - --key=db=db.key,record=/data/db.record
        - --
        - /usr/bin/shop
      securityContext: {allowPrivilegeEscalation: false}
      volumeMounts:
        - {name: cluster, mountPath: /etc/claviger, readOnly: true}
        - {name: agent, mountPath: /run/claviger-agent, readOnly: true}
        - {name: data, mountPath: /data}
    - name: agent
      image: registry.example/shop@sha256:0000000000000000000000000000000000000000000000000000000000000000
      command:
        - /usr/bin/claviger-guest
        - agent
        - --pod=tdx
        - --cluster-id=CLUSTER_ID
        - --policy=POLICY:POLICY_ID
        - --files=/run/claviger-agent/files
      securityContext: {allowPrivilegeEscalation: false}
      volumeMounts:
        - {name: cluster, mountPath: /etc/claviger, readOnly: true}
        - {name: agent, mountPath: /run/claviger-agent}
  volumes:
    - name: cluster # comes from the host, and is checked against --cluster-id
      configMap: {name: claviger-cluster}
    - name: agent # stays in the guest's encrypted memory
      emptyDir: {medium: Memory}
    - name: data # the host can read it, so the app encrypts what it stores here
      persistentVolumeClaim: {claimName: shop}
