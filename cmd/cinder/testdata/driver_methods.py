"""Calls the driver's methods as Cinder's volume manager does, on a real
cluster: CAIRN_BIN, and its metadata nodes CAIRN_META."""

import contextlib
import inspect
import itertools
import json
import os
import subprocess
from unittest import mock
import uuid

from oslo_concurrency import processutils
from oslo_config import cfg
from oslo_utils import units

from cinder import context
from cinder import exception
from cinder.tests.unit import fake_snapshot
from cinder.tests.unit import fake_volume
from cinder.tests.unit import test
from cinder.volume import configuration
from cinder.volume.drivers import cairn
from cinder.volume import volume_utils

PROGRAM = os.environ['CAIRN_BIN']


def run(*args):
    return subprocess.run([PROGRAM, *args, '--meta', os.environ['CAIRN_META']],
                          check=True, capture_output=True, text=True).stdout


def ask(*args):
    return json.loads(run(*args, '-o', 'json'))


def image(content, size):
    """Replace the image service with one image: content, and then a hole."""
    def fetch(_context, _service, _image, path, _blocksize, **_options):
        with open(path, 'wb') as f:
            f.write(content)
            f.truncate(size)

    return mock.patch('cinder.image.image_utils.fetch_to_raw', fetch)


class Killed(BaseException):
    """The end of cinder-volume, which the driver cannot handle."""


class Base(test.TestCase):
    """A driver that is set up, and volumes for it."""

    def setUp(self):
        super().setUp()
        self.context = context.get_admin_context()
        conf = configuration.Configuration(cairn.OPTIONS, 'cairn')
        cfg.CONF.set_override('cairn_program', PROGRAM, 'cairn')
        cfg.CONF.set_override('cairn_meta', os.environ['CAIRN_META'], 'cairn')
        cfg.CONF.set_override('cairn_hosts', {'compute1': 'host-1'}, 'cairn')
        self.driver = cairn.CairnDriver(configuration=conf)
        self.driver._execute = self.execute
        self.fault = None
        self.driver.do_setup(self.context)
        self.driver.check_for_setup_error()

    def execute(self, *cmd, run_as_root=False):
        """Run the driver's command, and then self.fault.

        No block device is made: TestLongComputeNode covers that.
        """
        self.assertEqual(cmd[0] == 'qemu-img', run_as_root)
        out, err = processutils.execute(
            *(word for word in cmd if word != '--host-device'))
        if '--host-device' in cmd:
            out = json.dumps({'device': '/dev/cairn/' + cmd[3]})
        if self.fault:
            self.fault(cmd)
        return out, err

    @contextlib.contextmanager
    def failing(self, word, error=processutils.ProcessExecutionError,
                expected=exception.VolumeBackendAPIException):
        """The first command with word takes effect, but ends in error."""
        def fault(cmd):
            if word in cmd:
                self.fault = None
                raise error()

        self.fault = fault
        try:
            yield
        except expected:
            self.assertIsNone(self.fault)
        else:
            self.fail('the call has succeeded')

    def killed_after(self, word):
        return self.failing(word, Killed, Killed)

    def interrupt(self, call, *args):
        """Kill a call after each change in turn, and repeat it.

        The last call is complete, and is made twice.
        """
        def fault(cmd):
            if 'ls' not in cmd and next(changes) == last:
                raise Killed()

        self.fault = fault
        for last in itertools.count():
            changes = itertools.count()
            try:
                call(*args)
                break
            except Killed:
                pass
        self.fault = None
        self.assertGreater(last, 0)
        return call(*args)

    def volume(self, number=0, size=1):
        return fake_volume.fake_volume_obj(
            self.context, size=size, id=str(uuid.uuid4()),
            display_name=str(number))

    def created(self, text=None):
        volume = self.volume()
        self.driver.create_volume(volume)
        if text:
            self.put(volume, text)
        return volume

    def snapshot(self, volume):
        snap = fake_snapshot.fake_snapshot_obj(
            self.context, volume_id=volume.id, id=str(uuid.uuid4()))
        snap.volume = volume
        return snap

    def io(self, volume, *commands):
        """Run qemu-io, which fails if a read finds another pattern."""
        uri = run('volume', 'attach', volume.name).strip()
        done = subprocess.run(
            ['qemu-io', '-f', 'raw', *('-c' + c for c in commands), uri],
            capture_output=True, text=True)
        run('volume', 'detach', volume.name)
        self.assertEqual(0, done.returncode, done.stdout + done.stderr)

    def put(self, volume, text):
        """Write text at the beginning of a volume."""
        self.io(volume, 'write -P %d 0 4k' % ord(text))

    def shown(self, volume):
        return ask('volume', 'ls', volume.name)[0]

    def assertReleased(self, volume):
        found = self.shown(volume)
        self.assertEqual(('free', {}), (found['state'], found.get('tags', {})))

    def assertGone(self, *volumes):
        self.assertEqual([], ask('volume', 'ls', *(v.name for v in volumes)))

    def get(self, volume):
        path = os.path.join(os.getcwd(), 'read')
        run('volume', 'export', volume.name, path)
        with open(path, 'rb') as f:
            text = f.read(1).decode()
        size = os.path.getsize(path)
        os.unlink(path)
        return text, size // units.Gi


class TestCairnDriver(Base):

    def test_stats(self):
        stats = self.driver.get_volume_stats(refresh=True)
        self.assertGreater(stats['total_capacity_gb'], 1)
        self.assertLessEqual(stats['free_capacity_gb'],
                             stats['total_capacity_gb'])

    def test_volume(self):
        volume = self.volume(0)
        self.driver.create_volume(volume)
        self.driver.create_volume(volume)
        self.driver.extend_volume(volume, 2)
        self.driver.extend_volume(volume, 1)  # a late repetition
        self.assertEqual(('\0', 2), self.get(volume))
        self.driver.delete_volume(volume)
        self.driver.delete_volume(volume)  # it is gone

    def test_snapshots_and_clones(self):
        volume = self.volume(0)
        self.driver.create_volume(volume)
        self.put(volume, 'a')
        snapshot = self.snapshot(volume)
        self.driver.create_snapshot(snapshot)
        self.put(volume, 'b')
        of_snapshot, of_volume = self.volume(2, size=2), self.volume(3)
        self.driver.create_volume_from_snapshot(of_snapshot, snapshot)
        self.driver.create_cloned_volume(of_volume, volume)
        self.assertEqual(('a', 2), self.get(of_snapshot))
        self.assertEqual(('b', 1), self.get(of_volume))
        self.assertRaises(exception.VolumeIsBusy,
                          self.driver.delete_volume, volume)
        self.driver.revert_to_snapshot(self.context, volume, snapshot)
        self.assertEqual(('a', 1), self.get(volume))
        self.driver.delete_snapshot(snapshot)  # its clone goes on
        self.driver.delete_snapshot(snapshot)
        self.driver.delete_volume(volume)
        self.assertEqual(('a', 2), self.get(of_snapshot))
        self.assertEqual(('b', 1), self.get(of_volume))
        self.driver.delete_volume(of_snapshot)
        self.driver.delete_volume(of_volume)
        self.assertGone(volume, of_snapshot, of_volume)

    def test_a_clone_that_goes_first_leaves_no_snapshot(self):
        volume, clone = self.volume(0), self.volume(2)
        self.driver.create_volume(volume)
        self.driver.create_cloned_volume(clone, volume)
        self.driver.delete_volume(clone)
        # An operator's clone is kept for a day, and its data with it.
        self.assertIn(clone.name,
                      [v['name'] for v in ask('volume', 'ls', '--deleted')])
        self.assertEqual(['clone'], [s.get('owner') for s in
                                     ask('snapshot', 'ls', volume.name)])
        self.driver.delete_volume(volume)
        self.assertGone(volume, clone)

    def test_images(self):
        volume = self.volume(0)
        self.driver.create_volume(volume)

        def fetch(_context, _service, _image, path, _blocksize, size):
            with open(path, 'wb') as f:
                f.write(b'image')
                f.truncate(units.Mi)

        with mock.patch('cinder.image.image_utils.fetch_to_raw', fetch):
            self.driver.copy_image_to_volume(self.context, volume, None, 'i')
        self.assertEqual(('i', 1), self.get(volume))
        seen = []

        def upload(_context, _service, _meta, path, _volume):
            with open(path, 'rb') as f:
                seen.append(f.read(5))

        with mock.patch('cinder.volume.volume_utils.upload_volume', upload):
            self.driver.copy_volume_to_image(self.context, volume, None,
                                             {'id': 'i'})
        self.assertEqual([b'image'], seen)
        self.driver.delete_volume(volume)

    def test_upload_of_an_encrypted_volume(self):
        volume = self.volume()
        run('volume', 'create', volume.name, '--size', '1G', '--encrypt')
        args = (self.context, volume, None, {'id': 'i'})
        with mock.patch('cinder.volume.volume_utils.upload_volume') as upload:
            self.assertRaisesRegex(exception.VolumeBackendAPIException,
                                   'cairn_upload_unencrypted',
                                   self.driver.copy_volume_to_image, *args)
            upload.assert_not_called()
            cfg.CONF.set_override('cairn_upload_unencrypted', True, 'cairn')
            self.driver.copy_volume_to_image(*args)
            upload.assert_called_once()
        self.driver.delete_volume(volume)

    def test_signatures(self):
        """The calls of Cinder 21, and of its development after 2026.1."""
        for name, count, *keywords in (
                ('do_setup', 1), ('check_for_setup_error', 0),
                ('get_volume_stats', 0, 'refresh'), ('create_volume', 1),
                ('delete_volume', 1), ('extend_volume', 2),
                ('create_snapshot', 1), ('delete_snapshot', 1),
                ('create_volume_from_snapshot', 2),
                ('create_cloned_volume', 2), ('revert_to_snapshot', 3),
                ('ensure_export', 2), ('create_export', 3),
                ('remove_export', 2), ('initialize_connection', 2),
                ('terminate_connection', 2, 'force'), ('clear_download', 2),
                ('copy_image_to_volume', 4),
                ('copy_image_to_volume', 4, 'disable_sparse'),
                ('copy_volume_to_image', 4)):
            inspect.signature(getattr(self.driver, name)).bind(
                *range(count), **dict.fromkeys(keywords))

    def test_reimage(self):
        source, volume = self.created(), self.volume()
        self.io(source, 'write -P 1 0 3M', 'write -P 1 500M 4k')
        self.driver.create_cloned_volume(volume, source)
        self.io(volume, 'write -P 2 1M 4k', 'write -P 2 1023M 1M')
        snapshot = self.snapshot(volume)
        self.driver.create_snapshot(snapshot)
        self.io(volume, 'write -P 3 8k 4k', 'write -P 3 2M 4k')
        with image(b'i' * 4096 + bytes(65536), 2 * units.Mi + 100):
            self.driver.copy_image_to_volume(self.context, volume, None, 'i',
                                             disable_sparse=True)
        self.assertReleased(volume)
        self.io(volume, 'read -P 105 0 4k', 'read -P 0 4k 4M',
                'read -P 0 500M 4k', 'read -P 0 1023M 1M')
        self.driver.revert_to_snapshot(self.context, volume, snapshot)
        self.io(volume, 'read -P 1 0 1M', 'read -P 2 1023M 1M')

    def test_an_image_leaves_a_large_volume_thin(self):
        volume = self.volume(size=10)
        self.driver.create_volume(volume)
        with image(b'i', units.Mi):  # through Cinder's own caller
            volume_utils.copy_image_to_volume(
                self.driver, self.context, volume, {'id': 'i'}, None, None)
        self.assertLessEqual(self.shown(volume)['allocatedBytes'],
                             64 * units.Mi)

    def test_reimage_from_a_snapshot_copies_zeros(self):
        """Cinder uses dd for it, with conv=sparse if the driver allows."""
        stats = self.driver.get_volume_stats(refresh=True)
        self.assertFalse(stats['sparse_copy_volume'])

    def test_refused_reimage_changes_nothing(self):
        volume = self.created('a')
        args = self.driver.copy_image_to_volume, self.context, volume, 0, 'i'
        with image(b'i', 2 * units.Gi):
            self.assertRaises(processutils.ProcessExecutionError, *args)
        self.assertReleased(volume)
        self.driver.initialize_connection(volume, {'host': 'host-2'})
        with image(b'i', units.Mi):
            self.assertRaises(exception.VolumeBackendAPIException, *args)
        self.assertEqual('host-2', self.shown(volume)['attachedOn'])
        self.assertEqual(('a', 1), self.get(volume))
        self.assertEqual([], os.listdir(self.driver._image_folder()))

    def test_start_removes_temporary_files(self):
        left = self.driver._image_file()  # as by a process that was killed
        with open(left.__enter__(), 'w') as f:
            self.driver.do_setup(self.context)
            self.assertFalse(os.path.exists(f.name))

    def test_interrupted_calls_are_repeated(self):
        driver, volume = self.driver, self.volume()
        of_snapshot, of_volume = self.volume(size=2), self.volume(size=2)
        snapshot = self.snapshot(volume)
        self.interrupt(driver.create_volume, volume)
        with image(b'i', units.Mi):
            self.interrupt(driver.copy_image_to_volume,
                           self.context, volume, None, 'i')
        self.assertReleased(volume)
        self.interrupt(driver.create_snapshot, snapshot)
        self.interrupt(driver.create_volume_from_snapshot,
                       of_snapshot, snapshot)
        self.interrupt(driver.create_cloned_volume, of_volume, volume)
        self.interrupt(driver.revert_to_snapshot,
                       self.context, volume, snapshot)
        self.interrupt(driver.extend_volume, volume, 2)
        self.interrupt(driver.delete_snapshot, snapshot)
        self.interrupt(driver.delete_volume, volume)
        self.assertGone(volume)
        self.assertEqual(('i', 2), self.get(of_snapshot))
        self.assertEqual(('i', 2), self.get(of_volume))

    def test_a_flatten_keeps_the_undo_of_a_revert(self):
        volume, clone = self.created(), self.volume()
        self.driver.create_cloned_volume(clone, volume)
        snapshot = self.snapshot(clone)
        self.driver.create_snapshot(snapshot)
        self.io(clone, 'write -P 7 0 4k')
        self.driver.revert_to_snapshot(self.context, clone, snapshot)
        self.driver.delete_snapshot(snapshot)
        self.assertRaises(exception.VolumeIsBusy,
                          self.driver.delete_volume, volume)
        undo, = ask('volume', 'snapshot', 'ls', clone.name, '--all')
        run('snapshot', 'rm', '%s@%s' % (clone.name, undo['name']))
        self.driver.delete_volume(volume)

    def test_a_flatten_outlives_the_service(self):
        volume, clone = self.created(), self.volume()
        self.io(volume, 'write -P 97 0 64M')
        self.driver.create_cloned_volume(clone, volume)

        def tasks():
            return [t for t in ask('task', 'ls', '--all')
                    if clone.name in t['what']]

        def stopped(*cmd):
            """Once the task exists, systemd stops the service."""
            if 'flatten' not in cmd:
                return self.execute(*cmd)
            with subprocess.Popen(cmd, stdout=subprocess.DEVNULL) as command:
                while command.poll() is None and not tasks():
                    pass
                command.terminate()
            raise Killed()

        with mock.patch.object(self.driver, '_execute', stopped):
            self.assertRaises(Killed, self.driver.delete_volume, volume)
        run('task', 'wait', str(tasks()[0]['id']))
        self.driver.delete_volume(volume)
        self.assertEqual(1, len(tasks()))
        self.assertEqual(('a', 1), self.get(clone))

    def test_interrupted_attachments_end(self):
        volume = self.created()
        with image(b'i', units.Mi), self.killed_after('attach'):
            self.driver.copy_image_to_volume(self.context, volume, None, 'i')
        self.driver.clear_download(self.context, volume)
        self.assertReleased(volume)
        with self.failing('attach'):
            self.driver.initialize_connection(volume, {'host': 'host-2'})
        self.assertReleased(volume)
        with self.killed_after('attach'):
            self.driver.initialize_connection(volume, {'host': 'host-2'})
        self.driver.delete_volume(volume)
        self.assertGone(volume)

    def test_a_stale_tag_detaches_no_guest(self):
        volume, target = self.created(), {'host': 'host-2'}
        with self.killed_after('set'):
            self.driver.initialize_connection(volume, {'host': 'host-1'})
        # Version 1.0.0 repeats the call, and leaves the tag.
        run('volume', 'attach', volume.name, '--armed', '--host', 'host-1')
        volume.attach_status = 'attached'
        self.driver.initialize_connection(volume, target)  # live migration
        found = self.shown(volume)
        self.assertEqual(('host-1', {}),
                         (found['attachedOn'], found.get('tags', {})))

    def test_interrupted_clones(self):
        volume, clone = self.created('a'), self.volume()
        with self.killed_after('create'):
            self.driver.create_cloned_volume(clone, volume)
        self.driver.delete_volume(clone)
        self.assertEqual([], self.shown(volume)['snapshots'])
        with self.killed_after('create'):
            self.driver.create_cloned_volume(clone, volume)
        self.put(volume, 'b')
        self.driver.create_cloned_volume(clone, volume)
        self.assertEqual(('b', 1), self.get(clone))
        with self.killed_after('rm'):
            self.driver.delete_volume(clone)
        self.driver.delete_volume(clone)
        self.assertNotIn('clone-' + clone.id, self.shown(volume)['snapshots'])
        with self.failing('clone'):
            self.driver.create_cloned_volume(clone, volume)
        self.assertGone(clone)

    def test_another_volume_is_not_taken_for_the_clone(self):
        volume, other = self.created(), self.created('o')
        self.assertRaises(exception.VolumeBackendAPIException,
                          self.driver.create_cloned_volume, other, volume)
        self.assertEqual(('o', 1), self.get(other))

    def test_a_failed_listing_deletes_nothing(self):
        volume = self.created()
        for word in ('ls', 'snapshot'):
            with self.failing(word):
                self.driver.delete_volume(volume)
        self.assertReleased(volume)

    def test_the_source_of_a_clone_with_snapshots_is_busy(self):
        volume, clone, second = self.created('a'), self.volume(), self.volume()
        snapshot = self.snapshot(volume)
        self.driver.create_snapshot(snapshot)
        self.driver.create_volume_from_snapshot(clone, snapshot)
        self.driver.create_cloned_volume(second, clone)
        self.driver.create_snapshot(self.snapshot(second))
        self.assertRaises(exception.SnapshotIsBusy,
                          self.driver.delete_snapshot, snapshot)
        self.assertRaises(exception.VolumeIsBusy,
                          self.driver.delete_volume, clone)

    def test_the_base_of_a_backup_keeps_no_source(self):
        volume, clone = self.created('a'), self.volume()
        self.driver.create_cloned_volume(clone, volume)
        run('snapshot', 'create', clone.name + '@backup-20260101-000000-000')
        self.driver.delete_volume(volume)
        self.assertEqual(('a', 1), self.get(clone))

    def test_connections(self):
        volume = self.created()
        source, target = {'host': 'compute1'}, {'host': 'host-2'}
        info = self.interrupt(self.driver.initialize_connection,
                              volume, source)
        self.assertEqual({'device_path': '/dev/cairn/' + volume.name,
                          'discard': True}, info['data'])
        self.assertRaises(exception.VolumeIsBusy,
                          self.driver.delete_volume, volume)
        with self.failing('attach'):  # a live migration that is rolled back
            self.driver.initialize_connection(volume, target)
        self.driver.terminate_connection(volume, target, force=False)
        self.assertEqual('host-1', self.shown(volume)['attachedOn'])
        self.driver.initialize_connection(volume, target)
        self.driver.terminate_connection(volume, None, force=True)
        self.assertReleased(volume)
        self.driver.delete_volume(volume)
        self.driver.terminate_connection(volume, source, force=True)

    def test_hosts(self):
        hosts = self.driver._ask('host', 'ls')
        self.assertEqual('host-1', self.driver._host({'host': 'compute1'}))
        self.assertEqual('host-2', self.driver._host({'host': 'host-2.lan'}))
        self.assertEqual(hosts[0]['name'], self.driver._host(
            {'host': 'x', 'ip': cairn._addresses(hosts[0])[0]}))
        self.assertRaises(exception.VolumeBackendAPIException,
                          self.driver._host, {'host': 'x', 'ip': '192.0.2.1'})
