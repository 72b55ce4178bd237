"""Cinder's volumes in cairn.

Each compute node is a host of cairn. A volume that is connected there is a
block device, /dev/cairn/VOLUME, which os-brick's local connector and Nova
take as it is. See docs/openstack.md.
"""

import json
import os
import tempfile

from oslo_concurrency import processutils
from oslo_config import cfg
from oslo_log import log as logging
from oslo_utils import fileutils
from oslo_utils import units

from cinder.common import constants
from cinder import exception
from cinder.image import image_utils
from cinder import interface
from cinder.volume import configuration
from cinder.volume import driver
from cinder.volume import volume_utils

LOG = logging.getLogger(__name__)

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
]

cfg.CONF.register_opts(OPTIONS, group=configuration.SHARED_CONF_GROUP)


@interface.volumedriver
class CairnDriver(driver.VolumeDriver):
    """Thin, replicated volumes of a cairn cluster.

    .. code-block:: none

      Version history:
        1.0.0 - Volumes, snapshots, clones, images, live migration
    """

    VERSION = '1.0.0'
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

    def _create_args(self):
        replicas = self.configuration.cairn_replicas
        return ['--replicas', replicas] if replicas else []

    # The backend

    def do_setup(self, context):
        pass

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
            'sparse_copy_volume': True,
            'multiattach': False,
            'QoS_support': False,
        }

    # Volumes

    def create_volume(self, volume):
        self._cairn('volume', 'create', volume.name,
                    '--size', volume.size * units.Gi, *self._create_args())

    def delete_volume(self, volume):
        self._delete(volume.name)

    def _delete(self, name):
        found = self._find(name)
        if not found:
            LOG.info('Volume %s has already been deleted.', name)
            return
        mine = [s for s in found['snapshots']
                if not s.startswith(('clone-', 'backup-'))]
        if mine or found.get('attachedOn') and not found.get('borrowed'):
            raise exception.VolumeIsBusy(volume_name=name)
        for snapshot in self._snapshots(name):
            self._flatten(snapshot['clones'])
        # A clone that could be had back would keep its origin.
        keep = '0s' if found.get('origin') else self.configuration.cairn_keep
        self._cairn('volume', 'rm', name, '--keep', keep)
        self._forget_origin(found)

    def extend_volume(self, volume, new_size):
        self._cairn('volume', 'resize', volume.name,
                    '--size', int(new_size) * units.Gi)

    def _grow(self, volume):
        """Make a new volume as large as it was asked for."""
        size = volume.size * units.Gi
        if self._find(volume.name)['sizeBytes'] < size:
            self._cairn('volume', 'resize', volume.name, '--size', size)

    # Snapshots and clones. A clone reads what it has not written from the
    # snapshot that it began as. It gets a copy of that when the snapshot, or
    # the volume below it, is to be deleted.

    def _snapshots(self, name):
        return self._ask('volume', 'snapshot', 'ls', name)

    def _flatten(self, clones):
        for clone in clones:
            self._cairn('volume', 'flatten', clone)

    def create_snapshot(self, snapshot):
        self._cairn('volume', 'snapshot', 'create', snapshot.volume_name,
                    '--name', snapshot.name)

    def delete_snapshot(self, snapshot):
        self._delete_snapshot(snapshot.volume_name, snapshot.name)

    def _delete_snapshot(self, volume, name):
        if not self._find(volume):
            return
        for found in self._snapshots(volume):
            if found['name'] == name:
                self._flatten(found['clones'])
                self._cairn('volume', 'snapshot', 'rm',
                            '%s@%s' % (volume, name))

    def create_volume_from_snapshot(self, volume, snapshot):
        self._cairn('volume', 'clone',
                    '%s@%s' % (snapshot.volume_name, snapshot.name),
                    volume.name)
        self._grow(volume)

    def create_cloned_volume(self, volume, src_vref):
        name = 'clone-%s' % volume.name_id
        self._cairn('volume', 'snapshot', 'create', src_vref.name,
                    '--name', name)
        try:
            self._cairn('volume', 'clone',
                        '%s@%s' % (src_vref.name, name), volume.name)
        except exception.VolumeBackendAPIException:
            self._delete_snapshot(src_vref.name, name)
            raise
        self._grow(volume)

    def _forget_origin(self, clone):
        """Delete the snapshot that was taken for a clone which is gone."""
        if not clone.get('origin'):
            return
        source = self._find('id:%d' % clone['origin']['volumeId'])
        name = 'clone-%s' % clone['name'].split('-', 1)[-1]
        if source and name in source['snapshots']:
            self._delete_snapshot(source['name'], name)

    def revert_to_snapshot(self, context, volume, snapshot):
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

    def initialize_connection(self, volume, connector, **kwargs):
        # While a guest is migrated, its volume is in use where it comes
        # from. Armed, it comes with the first write.
        found = self._ask('volume', 'attach', volume.name,
                          '--host-device', '--armed', '--host', self._host(connector))
        return {'driver_volume_type': 'local',
                'data': {'device_path': found['device']}}

    def terminate_connection(self, volume, connector, **kwargs):
        if connector:
            self._cairn('volume', 'detach', volume.name,
                        '--host', self._host(connector))
            return
        found = self._find(volume.name)
        if found and found.get('attachedOn'):
            self._cairn('volume', 'detach', volume.name,
                        '--host', found['attachedOn'])

    # Images

    def copy_image_to_volume(self, context, volume, image_service, image_id):
        folder = volume_utils.image_conversion_dir()
        with tempfile.NamedTemporaryFile(dir=folder) as image:
            image_utils.fetch_to_raw(context, image_service, image_id,
                                     image.name,
                                     self.configuration.volume_dd_blocksize,
                                     size=volume.size)
            self._cairn('volume', 'rm', volume.name, '--now')  # it is empty
            self._cairn('volume', 'import', volume.name, image.name,
                        '--format', 'raw', '--size', volume.size * units.Gi,
                        *self._create_args())

    def copy_volume_to_image(self, context, volume, image_service,
                             image_meta):
        image = os.path.join(volume_utils.image_conversion_dir(),
                             '%s-%s' % (volume.name, image_meta['id']))
        try:
            self._cairn('volume', 'export', volume.name, image)
            volume_utils.upload_volume(context, image_service, image_meta,
                                       image, volume)
        finally:
            fileutils.delete_if_exists(image)


def _addresses(host):
    """A host's addresses, without their ports."""
    return [a.rsplit(':', 1)[0].strip('[]')
            for a in host.get('controlAddr', '').split(',')]
