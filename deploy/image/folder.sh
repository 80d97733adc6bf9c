# shellcheck shell=bash disable=SC2154
# The part of deploy/image/build that builds a guest from a user's folder. docs/reference/guest.md describes the folder.
declare -gA settings
settings_table=$(realpath "${BASH_SOURCE[0]%/*}/settings")

# read_settings reads image.conf. The values of a repeated setting become separate lines.
read_settings() {
  local file=$folder/image.conf number=0 line key value word words count pattern expected
  [ -f "$file" ] || fail "$file is missing. Create it with a line such as 'packages = nginx'"
  [ "$(wc -c <"$file")" -le 65536 ] || fail "$file is larger than 64 KiB"
  ! grep -qaP '\x00' "$file" || fail "$file contains NUL bytes, as UTF-16 does. Save it as UTF-8"
  while read -r line || [ -n "$line" ]; do
    number=$((number + 1))
    [ -n "$line" ] || continue
    [[ $line =~ ^([a-z_]+)[[:space:]]*=[[:space:]]*(.+)$ ]] || fail "$file:$number: expected 'setting = value', found ${line@Q}"
    key=${BASH_REMATCH[1]} value=${BASH_REMATCH[2]}
    read -r _ count pattern expected < <(grep -E "^([a-z_]+\|)*${key}[| ]" "$settings_table") ||
      fail "$file:$number: unknown setting '$key'. docs/reference/guest.md lists the settings"
    read -ra words <<<"$value"
    for word in "${words[@]}"; do
      [[ $word =~ ^($pattern)$ ]] || fail "$file:$number: $key takes $expected, not ${word@Q}"
    done
    settings[$key]+=${words[*]%/}$'\n'
    [[ $count = many || $(values "$key" | wc -l) = 1 ]] || fail "$file:$number: $key takes only one value"
  done < <(LC_ALL=C sed '1s/^\xef\xbb\xbf//; s/\r$//; s/\r/\n/g' "$file" | LC_ALL=C sed 's/#.*//')
}

# values SETTING [SEPARATOR] prints the words of a setting, by default one on each line.
values() { printf %s "${settings[$1]-}" | tr ' \n' "${2:-\n}"; }

check_folder() {
  local name target flags config=$folder/files/etc/claviger/guest.yaml
  for name in {,docker-}compose.{yaml,yml}; do
    [ ! -e "$folder/$name" ] || echo "warning: this script ignores $folder/$name. To include its services, use 'claviger guest'" >&2
  done
  read_settings
  for name in etc usr var opt; do
    [ ! -e "$folder/$name" ] || fail "$folder/$name would not be part of the image. Move it to $folder/files/$name"
  done
  # Links are copied as links. Other absolute targets, such as /dev/null, are meant to be resolved in the guest.
  while IFS= read -rd '' name && IFS= read -rd '' target; do
    [[ $target != /* && $(realpath -ms "/image/$name/../$target") = /image/* ]] ||
      fail "$folder/files/$name links to $target, which would not be part of the image. Replace the link with a copy"
  done < <(find "$folder/files/" -type l ! -xtype l \( ! -lname '/*' -o -lname '/home/*' -o -lname '/root/*' \) -printf '%P\0%l\0' 2>/dev/null)
  [ -x "$programs/claviger" ] || fail "$programs/claviger is missing. Use --programs to name the folder with Claviger's binaries"
  [ -z "$dev" ] || return 0
  [ -x "$programs/claviger-guest" ] || fail "$programs/claviger-guest is missing. Install it beside claviger, or use --programs"
  grep -qsE '^[^#]*POLICY:[0-9a-f]{64}' "$config" ||
    fail "a production image needs 'policy: POLICY:<id>' in $config, and cluster.json beside it. To try the image without them, add --dev"
  "$programs/claviger-guest" --check "$config" >&2 || [[ " $(values allow ' ')" = *' guest.yaml '* ]] ||
    fail "the guest could not obtain keys with this guest.yaml. If it names files that exist only in the running guest, add 'allow = guest.yaml' to image.conf"
  mapfile -t flags < <(values disk_options)
  "$programs/claviger-guest" disk open "${flags[@]}" --help >/dev/null || fail "correct disk_options in $folder/image.conf"
}

# stage_folder turns the folder into a tree of files and options for mkosi.
stage_folder() {
  local tree=$work/deploy/image/folder key
  local ours=$tree/usr/lib/claviger disk=$tree/usr/lib/systemd/system/claviger-disk@data.service.d/image.conf
  mkdir -p "$ours/settings" "${disk%/*}" "$tree/usr/lib/systemd/timesyncd.conf.d"
  for key in persist ephemeral allow keep; do values $key >"$ours/settings/$key"; done
  echo '[Service]' >"$disk"
  [ -z "${settings[disk_options]-}" ] || echo "Environment=\"OPTIONS=$(values disk_options ' ')\"" >>"$disk"
  [ -z "${settings[packages]-}" ] || options+=("--package=$(values packages | paste -sd,)")
  [ -z "${settings[remove]-}" ] || options+=("--remove-files=$(values remove | paste -sd,)")
  if [ -n "$dev" ]; then
    cp -R "$work/deploy/image/dev/." "$tree"
    install "$programs/claviger" "$ours/claviger-sim"
    mv "$ours/simulate" "$work/dist/linux-amd64/claviger-guest"
    removed+=(systemd.import_credentials=no)
    # The drivers for TDX, SEV-SNP and Nitro Enclaves are modules. Those for a TPM are built into the kernel.
    options+=('--remove-files=/usr/lib/modules/*/kernel/drivers/virt/coco,/usr/lib/modules/*/kernel/drivers/misc/nsm.ko*')
    options+=('--kernel-command-line=initcall_blacklist=tpm_init,init_tis,crb_acpi_driver_init norandmaps')
  else
    install "$programs/claviger-guest" "$work/dist/linux-amd64"
    [ -z "${settings[disk]-}" ] || echo "Environment=DEVICE=$(values disk)" >>"$disk"
    [ -z "${settings[time_servers]-}" ] || printf '[Time]\nNTP=%s\n' "$(values time_servers ' ')" >"$tree/usr/lib/systemd/timesyncd.conf.d/image.conf"
    [ "$(values console_logs)" = all ] || removed+=(systemd.journald.forward_to_console=yes)
  fi
  [ ! -e "$folder/files" ] || cp -R "$folder/files/." "$tree"
  chmod -R u=rwX,go=rX,a-s "$tree" # the measurements must not depend on the user's umask
  options+=("--extra-tree=$inside/deploy/image/folder")
}

# stage_containers packs each container image into one file, and adds these files to the root file system.
stage_containers() {
  local digest packed cache=/var/cache/claviger-containers images=$work/containers/usr/lib/claviger/containers/images
  mkdir -p "$images"
  echo "Packing the container images that are new."
  for digest in "${containers[@]}"; do
    packed=$(in_tools "$inside/deploy/image/pack" /media "$digest" $cache) || fail "cannot pack the container image $digest"
    ln "$tools$packed" "$images/${digest#sha256:}.erofs"
  done
  chmod 644 "$images"/*
  options+=("--extra-tree=$inside/containers")
}

# reuse_packages makes mkosi keep the installed packages. They expire after a week, so that Debian's updates arrive.
reuse_packages() {
  local key cache=/var/cache/claviger-trees
  key=$(values packages | cat - "$work"/deploy/image/{mkosi.conf,mkosi.profiles/guest.conf} | sha256sum | cut -c-16)
  mkdir -p "$tools$cache"
  find "$tools$cache" -mindepth 1 -maxdepth 1 -mtime +6 -exec rm -rf {} +
  mkdir -p "$tools$cache/$key"
  options+=(--incremental=yes "--cache-dir=$cache/$key")
}

# logged runs a command with its output in build.log, so that thousands of lines do not bury the warnings. It shows mkosi's main steps.
logged() {
  echo "Building $out/claviger.raw. The log is $out/build.log."
  ! "$@" 2>&1 </dev/null | tee "$out/build.log" |
    LC_ALL=C sed -unE 's/^‣ +(Installing Debian|Copying cached trees|Copying in extra file trees|Generating disk image).*/  \1/p' || return 0
  grep -E '^(error|E): ' "$out/build.log" >&2 || tail -n 15 "$out/build.log" | cut -c-200 >&2
  fail "the build failed; see $out/build.log"
}

# print_next_steps prints the boot command of a development image, or the measurements and policy lines of a production image.
print_next_steps() {
  local flags
  if [ -n "$dev" ]; then
    printf '\nThis development image has a root shell and protects nothing. While "claviger dev" runs, boot it with:\n\n  %q %q\n' "${0%build}boot" "$folder"
    return
  fi
  [ -n "${settings[time_servers]-}" ] || echo "warning: image.conf has no time_servers, so the guest's clock will drift" >&2
  [ -n "${settings[measure]-}" ] || echo "image.conf has no 'measure' setting, so these measurements are for AWS."
  out=$(realpath "$out") programs=$(realpath "$programs")
  while read -ra flags; do
    printf '\nMeasurements for %s:\n' "${flags[*]}"
    (cd "$folder" && "$programs/claviger" measure "$out/claviger.efi" "${flags[@]/#claviger.raw/"$out/claviger.raw"}")
  done < <(grep . <<<"${settings[measure]:---kind nitro-tpm}")
}
