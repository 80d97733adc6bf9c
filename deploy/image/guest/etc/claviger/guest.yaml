# Write the id of your policy here before the build: 'claviger policy propose' prints it. Until then the guest gets no key.
# Without this line, the provider's next firmware update would lose the disk for good. See docs/reference/platforms.md.
policy: POLICY:<id>
cluster: cluster.json
