"""Cinder's volumes in cairn.

Each compute node is a host of cairn. A volume that is connected there is a
block device, /dev/cairn/VOLUME, which os-brick's local connector and Nova
take as it is. See docs/how-to/openstack.md.
"""

import contextlib
import json
import os
import shutil
import tempfile

from oslo_concurrency import processutils
from oslo_config import cfg
from oslo_log import log as logging
from oslo_utils import excutils
from oslo_utils import units

from cinder.common import constants
from cinder import exception
from cinder.image import image_utils
from cinder import interface
from cinder.objects import fields
from cinder.volume import configuration
from cinder.volume import driver
from cinder.volume import volume_utils

LOG = logging.getLogger(__name__)

# The tag of a volume whose attachment, if any, only the driver knows about.
UNFINISHED = 'cinder-unfinished'

OPTIONS = [
    cfg.StrOpt('cairn_program',
               default='cairn',
               help='Name or path of the cairn binary.'),
    cfg.StrOpt('cairn_meta',
               help='Comma-separated list of metadata nodes (host:port). '
                    'Defaults to the nodes of the cluster that this machine '
                    'belongs to.'),
    cfg.IntOpt('cairn_replicas',
               min=1, max=5,
               help='Number of replicas for new volumes. Defaults to 3, or '
                    'to the number of hosts if there are fewer.'),
    cfg.StrOpt('cairn_keep',
               default='24h',
               help='How long a deleted volume can be restored with '
                    '"cairn volume undelete", for example 12h or 7d.'),
    cfg.DictOpt('cairn_hosts',
                default={},
                help="Mapping of compute nodes to cairn hosts, for example "
                     "compute1:host-1,compute2:host-2. Other nodes are "
                     "matched by name or address."),
    cfg.BoolOpt('cairn_upload_unencrypted',
                default=False,
                help='Allow the upload of a volume that cairn encrypts to '
                     'an image, which is not encrypted.'),
]

cfg.CONF.register_opts(OPTIONS, group=configuration.SHARED_CONF_GROUP)


@interface.volumedriver
class CairnDriver(driver.VolumeDriver):
    """Thin, replicated volumes of a cairn cluster.

    .. code-block:: none

      Version history:
        1.0.0 - Volumes, snapshots, clones, images, live migration
        1.1.0 - Reimaging in place, discard, repeatable calls
    """

    VERSION = '1.1.0'
    CI_WIKI_NAME = 'Cairn_CI'
    SUPPORTS_ACTIVE_ACTIVE = True  # nothing is kept in this process

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.configuration.append_config_values(OPTIONS)

    @staticmethod
    def get_driver_options():
        return OPTIONS

    # The command line

    def _cairn(self, *args):
        """Run a command; what it refuses is an error with its sentence."""
        cmd = [self.configuration.cairn_program] + [str(a) for a in args]
        if self.configuration.cairn_meta:
            cmd += ['--meta', self.configuration.cairn_meta]
        try:
            out, _err = self._execute(*cmd)
        except processutils.ProcessExecutionError as ex:
            said = (ex.stderr or '').strip().split('\n')[-1]
            said = said.replace('--no-encrypt', 'cairn_upload_unencrypted')
            raise exception.VolumeBackendAPIException(
                data=said.replace('cairn: ', '', 1) or str(ex))
        except OSError as ex:
            raise exception.VolumeBackendAPIException(
                data='cannot run %s: %s' % (cmd[0], ex))
        return out

    def _ask(self, *args):
        return json.loads(self._cairn(*args, '-o', 'json'))

    def _find(self, name):
        """A volume as cairn's metadata has it; None if there is none."""
        found = self._ask('volume', 'ls', name)
        return found[0] if found else None

    def _get(self, name):
        found = self._find(name)
        if not found:
            raise exception.VolumeBackendAPIException(
                data='volume %s does not exist in cairn: look for it with '
                     '"cairn volume ls --deleted"' % name)
        return found

    def _create_args(self):
        replicas = self.configuration.cairn_replicas
        return ['--replicas', replicas] if replicas else []

    # The backend

    def do_setup(self, context):
        shutil.rmtree(self._image_folder(), ignore_errors=True)

    def check_for_setup_error(self):
        self._ask('df', '--quick')

    def _update_volume_stats(self):
        pool = self._ask('df', '--quick')
        copies = (self.configuration.cairn_replicas or
                  pool['usualCopies'] or 1)
        total = pool['capacityBytes'] / copies
        free = pool['freeBytes'] / copies
        for space in pool.get('byReplicas', []):
            if space['replicas'] == copies:
                total, free = space['effectiveBytes'], space['writableBytes']

        def gib(size):
            return round(size / units.Gi, 2)

        self._stats = {
            'volume_backend_name': (
                self.configuration.safe_get('volume_backend_name') or 'cairn'),
            'vendor_name': 'cairn',
            'driver_version': self.VERSION,
            'storage_protocol': constants.FILE,  # of those there are, a path
            'total_capacity_gb': gib(total),
            'free_capacity_gb': gib(free),
            'provisioned_capacity_gb': gib(pool['logicalBytes']),
            'max_over_subscription_ratio':
                self.configuration.safe_get('max_over_subscription_ratio'),
            'reserved_percentage':
                self.configuration.safe_get('reserved_percentage'),
            'thin_provisioning_support': True,
            'thick_provisioning_support': False,
            # os-brick's local connector does not tell Nova of a new size.
            'online_extend_support': False,
            # Cinder also copies into volumes that have data, to reimage them
            # from a snapshot. Skipping zeros would leave that data there.
            'sparse_copy_volume': False,
            'multiattach': False,
            'QoS_support': False,
        }

    # Volumes

    def create_volume(self, volume):
        if self._find(volume.name):
            self._grow(volume)
            return
        self._cairn('volume', 'create', volume.name,
                    '--size', volume.size * units.Gi, *self._create_args())

    def delete_volume(self, volume):
        self._delete(volume.name)
        self._forget_origin(volume)

    def _delete(self, name):
        self._recover(name)
        found = self._find(name)
        if not found:
            LOG.info('Volume %s has already been deleted.', name)
            return
        snapshots = self._snapshots(name)
        mine = [s for s in snapshots if not s.get('owner') and
                not s['name'].startswith(('clone-', 'backup-'))]
        clones = [c for s in snapshots for c in s['clones']]
        if mine or _holder(found) or not self._flatten(clones):
            raise exception.VolumeIsBusy(volume_name=name)
        # A clone that could be had back would keep its origin.
        keep = '0s' if found.get('origin') else self.configuration.cairn_keep
        self._cairn('volume', 'rm', name, '--keep', keep)

    def extend_volume(self, volume, new_size):
        self._grow(volume, new_size)

    def _grow(self, volume, new_size=None):
        """Make a volume as large as it was asked for; never shrink it."""
        size = int(new_size or volume.size) * units.Gi
        if self._get(volume.name)['sizeBytes'] < size:
            self._cairn('volume', 'resize', volume.name, '--size', size)

    # Snapshots and clones. A clone reads what it has not written from the
    # snapshot that it began as. It gets a copy of that when the snapshot, or
    # the volume below it, is to be deleted.

    def _snapshots(self, name):
        """They include those with which a revert can be undone."""
        return self._ask('volume', 'snapshot', 'ls', name, '--all')

    def _flatten(self, clones):
        """Flatten all clones, or none if one has snapshots in the way."""
        for clone in clones:
            for found in self._snapshots(clone):
                if not found.get('owner', '').startswith('backup'):
                    LOG.warning('Clone %s still needs its source, because '
                                'it has the snapshot %s.',
                                clone, found['name'])
                    return False
        for clone in clones:
            for found in self._snapshots(clone):
                if found.get('owner', '').startswith('backup'):
                    self._cairn('volume', 'snapshot', 'rm',
                                '%s@%s' % (clone, found['name']))
            self._flatten_one(clone)
        return True

    def _flatten_one(self, clone):
        """Flatten in a task that goes on if cinder-volume is stopped."""
        flatten = ('volume', 'flatten', clone)
        try:
            task = self._cairn(*flatten, '--detach').strip()
        except exception.VolumeBackendAPIException:
            # A cluster has no tasks before "cairn upgrade finish".
            self._cairn(*flatten)
            return
        if task:
            self._cairn('task', 'wait', task)

    def create_snapshot(self, snapshot):
        if snapshot.name in self._get(snapshot.volume_name)['snapshots']:
            return
        self._cairn('volume', 'snapshot', 'create', snapshot.volume_name,
                    '--name', snapshot.name)

    def delete_snapshot(self, snapshot):
        self._delete_snapshot(snapshot.volume_name, snapshot.name)

    def _delete_snapshot(self, volume, name):
        if not self._find(volume):
            return
        for found in self._snapshots(volume):
            if found['name'] == name:
                if not self._flatten(found['clones']):
                    raise exception.SnapshotIsBusy(snapshot_name=name)
                self._cairn('volume', 'snapshot', 'rm',
                            '%s@%s' % (volume, name))

    def _is_cloned(self, volume, source, name):
        """Whether an earlier call has made this clone of source@name."""
        if not self._find(volume.name):
            return False
        if any(s['name'] == name and volume.name in s['clones']
               for s in self._snapshots(source)):
            return True
        raise exception.VolumeBackendAPIException(
            data='volume %s already exists and is not a clone of %s: delete '
                 'it and create it again' % (volume.name, source))

    @contextlib.contextmanager
    def _deleted_on_error(self, volume):
        """Cinder forgets a temporary clone that fails, without deleting it."""
        try:
            yield
        except exception.VolumeBackendAPIException:
            with excutils.save_and_reraise_exception():
                self.delete_volume(volume)

    def create_volume_from_snapshot(self, volume, snapshot):
        if self._is_cloned(volume, snapshot.volume_name, snapshot.name):
            self._grow(volume)
            return
        with self._deleted_on_error(volume):
            self._cairn('volume', 'clone',
                        '%s@%s' % (snapshot.volume_name, snapshot.name),
                        volume.name)
            self._grow(volume)

    def create_cloned_volume(self, volume, src_vref):
        name = 'clone-%s' % volume.name_id
        if self._is_cloned(volume, src_vref.name, name):
            self._grow(volume)
            return
        # The snapshot of an interrupted call has old data.
        self._delete_snapshot(src_vref.name, name)
        with self._deleted_on_error(volume):
            self._cairn('volume', 'snapshot', 'create', src_vref.name,
                        '--name', name)
            self._cairn('volume', 'clone',
                        '%s@%s' % (src_vref.name, name), volume.name)
            self._grow(volume)

    def _forget_origin(self, clone):
        """Delete the snapshot that was taken for a clone which is gone."""
        for found in self._ask('volume', 'snapshot', 'ls'):
            if found['name'] == 'clone-%s' % clone.name_id:
                self._delete_snapshot(found['volume'], found['name'])

    def revert_to_snapshot(self, context, volume, snapshot):
        self._recover(volume.name)
        self._cairn('volume', 'rollback',
                    '%s@%s' % (volume.name, snapshot.name))
        self._grow(volume)

    # Connections

    def ensure_export(self, context, volume):
        pass

    def create_export(self, context, volume, connector):
        pass

    def remove_export(self, context, volume):
        pass

    def _host(self, connector):
        """The host of cairn that a compute node is."""
        name = connector['host']
        known = self.configuration.cairn_hosts
        hosts = self._ask('host', 'ls')
        for wanted in (known.get(name), name, name.split('.')[0]):
            if wanted in [h['name'] for h in hosts]:
                return wanted
        for host in hosts:
            if connector.get('ip') and connector['ip'] in _addresses(host):
                return host['name']
        raise exception.VolumeBackendAPIException(
            data='compute node %s does not match any cairn host: '
                 'add it to cairn_hosts' % name)

    @contextlib.contextmanager
    def _attaching(self, name):
        """Tag a detached volume while a call attaches it.

        If the call fails, the volume is detached again. If the call is
        interrupted, the tag tells the next one that no guest has the volume.
        """
        try:
            self._cairn('volume', 'set', name, '--tag', UNFINISHED + '=yes')
            yield
            self._cairn('volume', 'set', name, '--untag', UNFINISHED)
        except Exception:
            with excutils.save_and_reraise_exception():
                self._release(name)

    def _release(self, name):
        host = _holder(self._get(name))
        if host:
            self._cairn('volume', 'detach', name, '--host', host)
        self._cairn('volume', 'set', name, '--untag', UNFINISHED)

    def _recover(self, name):
        """End the attachment that an interrupted call has left."""
        if UNFINISHED in (self._find(name) or {}).get('tags', {}):
            self._release(name)

    def initialize_connection(self, volume, connector, **kwargs):
        host = self._host(connector)
        # While a guest is migrated, its volume is in use where it comes
        # from. Armed, it comes with the first write.
        in_use = volume.attach_status == fields.VolumeAttachStatus.ATTACHED
        if not in_use:
            self._recover(volume.name)
            in_use = _holder(self._get(volume.name))
        elif UNFINISHED in self._get(volume.name).get('tags', {}):
            # Version 1.0.0 gives a volume to a guest and leaves the tag.
            self._cairn('volume', 'set', volume.name, '--untag', UNFINISHED)
        with (contextlib.nullcontext() if in_use
              else self._attaching(volume.name)):
            found = self._ask('volume', 'attach', volume.name,
                              '--host-device', '--armed', '--host', host)
        return {'driver_volume_type': 'local',
                'data': {'device_path': found['device'], 'discard': True}}

    def terminate_connection(self, volume, connector, **kwargs):
        found = self._find(volume.name)
        if not found:
            return
        if connector:
            hosts = [self._host(connector)]
        else:
            # The holder is last, or it would pass the volume to an armed host.
            hosts = sorted((h['name'] for h in self._ask('host', 'ls')),
                           key=lambda name: name == found.get('attachedOn'))
        for host in hosts:
            self._cairn('volume', 'detach', volume.name, '--host', host)

    # Images

    def _image_folder(self):
        """This backend's temporary files, which are removed at its start."""
        return os.path.join(
            cfg.CONF.image_conversion_dir or tempfile.gettempdir(),
            'cairn-%s.tmp' % self.host)

    @contextlib.contextmanager
    def _image_file(self):
        os.makedirs(self._image_folder(), exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self._image_folder()) as folder:
            yield os.path.join(folder, 'image')

    def copy_image_to_volume(self, context, volume, image_service, image_id,
                             disable_sparse=False):
        # Zeros always replace old data, whatever disable_sparse says.
        with self._image_file() as image:
            open(image, 'x').close()  # or root would own it
            image_utils.fetch_to_raw(context, image_service, image_id, image,
                                     self.configuration.volume_dd_blocksize,
                                     size=volume.size)
            self._overwrite(volume.name, image)

    def _overwrite(self, name, image):
        """Write a raw image into a volume, and zeros from there to its end."""
        self._recover(name)
        found = self._get(name)
        if _holder(found):
            raise exception.VolumeBackendAPIException(
                data='volume %s is attached on host %s: detach it before you '
                     'reimage it' % (name, _holder(found)))
        sources = [image]
        # qemu-img pads the image to whole sectors.
        rest = (found['sizeBytes'] - os.path.getsize(image)) // 512 * 512
        if rest > 0:
            sources.append('json:' + json.dumps({'file': {
                'driver': 'null-co', 'size': rest, 'read-zeroes': True}}))
        with self._attaching(name):
            uri = self._ask('volume', 'attach', name)['uri']
            # By default, only root can open the host's NBD socket.
            self._execute('qemu-img', 'convert', '-n', '-t', 'writeback',
                          '-f', 'raw', '-O', 'raw', *sources, uri,
                          run_as_root=True)
            self._cairn('volume', 'detach', name)

    def clear_download(self, context, volume):
        self._recover(volume.name)

    def copy_volume_to_image(self, context, volume, image_service,
                             image_meta):
        plain = (['--no-encrypt']
                 if self.configuration.cairn_upload_unencrypted else [])
        with self._image_file() as image:
            self._cairn('volume', 'export', volume.name, image, *plain)
            volume_utils.upload_volume(context, image_service, image_meta,
                                       image, volume)


def _holder(found):
    """The host where a volume is attached, unless only for a command."""
    return None if found.get('borrowed') else found.get('attachedOn')


def _addresses(host):
    """A host's addresses, without their ports."""
    return [a.rsplit(':', 1)[0].strip('[]')
            for a in host.get('controlAddr', '').split(',')]
