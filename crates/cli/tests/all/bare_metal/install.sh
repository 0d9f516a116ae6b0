#!/bin/bash
# The first process of a guest that runs from a copy of Debian. It installs that system on the virtio
# disks, in the layout that the kernel parameter `layout` names, and powers the guest off.
set -eux
# On any other system, these commands would erase the disks.
[ $$ = 1 ]
export PATH=/usr/sbin:/usr/bin
mount -t devtmpfs devtmpfs /dev
ln -s /proc/self/fd /dev/fd
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
/lib/systemd/systemd-udevd --daemon
udevadm trigger --action=add
udevadm settle

# Mounts a file system below /mnt, and adds it to the new fstab.
add() {
    mkdir -p "/mnt$2"
    mount -o "${4:-defaults}" "$1" "/mnt$2"
    echo "UUID=$(blkid -p -o value -s UUID "$1") $2 $3 ${4:-defaults} 0 0" >>/run/fstab
}

# shellcheck disable=SC2154 # a kernel parameter
if [ "$layout" = bios ]; then
    # As with Debian's installer, the swap partition is a logical one at the end of the disk.
    printf '%s\n' ',5G,L,*' ',2G,L' ',,E' ',,S' | sfdisk -q /dev/vda
    udevadm settle
    mkfs.ext4 -q /dev/vda1
    mkfs.btrfs -q /dev/vda2
    mount /dev/vda2 /mnt
    btrfs subvolume create /mnt/@srv
    umount /mnt
    add /dev/vda1 / ext4
    add /dev/vda2 /srv btrfs subvol=@srv
    swap=/dev/vda5
    loader='grub-install --target=i386-pc /dev/vda'
else
    for disk in vda vdb; do
        printf '%s\n' 'label: gpt' ',64M,U' ',256M,R' ',,R' | sfdisk -q /dev/$disk
    done
    udevadm settle
    for number in 2 3; do
        mdadm --create /dev/md$number --run --level=1 -n 2 --assume-clean /dev/vd[ab]$number
    done
    printf old | cryptsetup luksFormat --pbkdf pbkdf2 --pbkdf-force-iterations 1000 /dev/md3 -
    printf old | cryptsetup open --key-file - /dev/md3 secret
    vgcreate system /dev/mapper/secret
    lvcreate -n root -L 4G system
    lvcreate -n srv -L 1G system
    lvcreate -n swap -L 128M system
    mkfs.ext4 -q /dev/system/root
    mkfs.ext4 -q /dev/md2
    mkfs.xfs -q /dev/system/srv
    mkfs.vfat /dev/vda1
    add /dev/system/root / ext4
    add /dev/md2 /boot ext4
    add /dev/vda1 /boot/efi vfat
    add /dev/system/srv /srv xfs
    swap=/dev/system/swap
    loader='grub-install --target=x86_64-efi --no-nvram --removable && grub-install --target=x86_64-efi --no-nvram'
fi
mkswap -q $swap
echo "UUID=$(blkid -p -o value -s UUID $swap) none swap sw 0 0" >>/run/fstab

cp -ax /. /mnt/
cd /mnt
rm install.sh
cp /run/fstab etc/fstab
if [ "$layout" = uefi ]; then
    echo "secret UUID=$(cryptsetup luksUUID /dev/md3) none luks" >etc/crypttab
    mdadm --detail --scan >>etc/mdadm/mdadm.conf
fi
# This initramfs has only the driver of the present disk.
echo MODULES=dep >etc/initramfs-tools/conf.d/driver-policy
printf '%s\n' GRUB_TIMEOUT=0 GRUB_TERMINAL=console GRUB_DISTRIBUTOR=Debian \
    'GRUB_CMDLINE_LINUX="console=ttyS0 quiet"' >etc/default/grub
echo web1 >etc/hostname
echo '127.0.0.1 localhost web1' >etc/hosts
# The test's shell on the second serial port is also the service that must run after a restore.
cat >etc/systemd/system/shell.service <<'END'
[Service]
ExecStart=/bin/bash -c 'exec <>/dev/ttyS1 >&0 2>&0; stty raw -echo; echo "shell of $$(hostname)"; exec bash --norc -s < <(cat)'
[Install]
WantedBy=multi-user.target
END
for dir in dev proc sys run; do mount --rbind /$dir $dir; done
chroot . sh -ec "systemctl enable shell; update-initramfs -c -k all; $loader; update-grub"
sync
echo u >/proc/sysrq-trigger
echo 'Debian is installed'
systemctl poweroff -ff
