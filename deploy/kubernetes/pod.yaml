# A Confidential Containers pod that gets a key at startup, and renewed secrets and certificates from a sidecar.
# Replace CLUSTER_ID, POLICY_ID and the image, and then run genpolicy: see deploy/kubernetes/README.md.
# This is an experiment: Kata 4.1 does not protect a pod's keys from its host. That guide explains why.
apiVersion: v1
kind: Pod
metadata:
  name: shop
  annotations:
    io.katacontainers.config.hypervisor.kernel_params: agent.guest_components_rest_api=all
    # gzip -n <initdata.toml | base64 -w0. Its agent policy forbids exec, and starts no container until genpolicy replaces it.
    io.katacontainers.config.hypervisor.cc_init_data: H4sIAAAAAAAAA6VUS2/bMAy+61cQ2qGXwOueGAoUWNHHLjsU7YAdiiBQZNrWIoueRDc1ivz3UU7idBuCHWYgDkF94uP7SD9iTI4CnIM+Ld4Up1oZX1N03LTZlxrz7tN7rdRDadjM1SuoMXTknR2gJEwQiME2aFewbpxtwLWmRuAGoe4xMXS996mAr05sNBOAqhHTUQkNRpzBUuK5Ot8woQR8Mpb9ACaBCyOyNcFVclxICdqFhLaPeGEtdnwRBm5cqDW0aEISuOHxzjZVQCxznZBcHQz3OVsicT9ihD4JjGEt/YIBNjVQFGPdkEeI2FFyTHEolLZlUzC1XgstJycn6mG1tHMVTIuZJ6oq7wIuqrQQf+ZrTD5X499iLNfxsNhRJze0Vs8KQJdYmd6zPoOHZ81Dh2LpiD/Qst7MZxnCUdrqKHKSs2ddkl1hzKYcQgbXwq4UKay1ncfXqaHusyj39sPHs9P/fH6v6wjxm7lUstmojcptZXaU3nZaSHG0p6wzdpUVkV/gHRVK9PwmWjUk0re9vPJExT6ApVZEL6cJkFmZ7fRKkFiOTCzFiGjaNMu6iV7e2Dx9LsEuv9rxC9dPaG8jWUzpDn+Os3l2DpXxCSfMHZryfgx4FPJdZMR/YO6Rb8fsRxEX3tN6d5pujJPZqbdXDlgh5lpGdBAiAhsZrvhya6wJQMvsH/lY4SBb9u3QeAZGrChi5kpGJ2/AFClv0Z1wfFhm+QQM1Mdpz4Bp4nO/IBRwu1wml5+mLR0v7uU6MH4pJDFe7nMeJeOSuuHGefwLMCG+ZP8VShz/UjyO/SHKlTgjDfdSw5Ke/kTl8fsFUP1hXOsEAAA=
spec:
  runtimeClassName: kata-qemu-tdx # or kata-qemu-snp, with --pod=snp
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
        - --key=db=db.key,version=1
        - --
        - /usr/bin/shop
      securityContext: {allowPrivilegeEscalation: false}
      volumeMounts:
        - {name: cluster, mountPath: /etc/claviger, readOnly: true}
        - {name: agent, mountPath: /run/claviger-agent, readOnly: true}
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
