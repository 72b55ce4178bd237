// This file has the properties of each command, from which this package adds common behaviour.

package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

type properties struct {
	// machines marks a command about the cluster's machines. The cluster enforces the rights itself, but partly
	// by hiding things, and the command would conclude that they are missing or unreachable.
	machines bool
	// volumes selects the arguments in which id:N is replaced by a volume's name. The default is the first one
	// for `cairn volume`, and all for `cairn snapshot`.
	volumes func(args []string) []string
	// names completes the arguments, if their placeholder does not describe them.
	names nameLister
	// done is the message of a command that prints nothing else. %s is its first argument.
	done string
}

func propertiesOf(cmd *cobra.Command) properties {
	return commands[strings.TrimPrefix(command.Canonical(cmd), "cairn ")]
}

// commands is indexed by primary name. A command without properties needs no row.
var commands = map[string]properties{
	"backup create":    {volumes: allButLast},
	"bench cluster":    {machines: true},
	"host ban":         {machines: true, done: "host %s is permanently banned"},
	"host drain":       {machines: true},
	"host maintenance": {machines: true},
	"host resume":      {machines: true, done: "host %s is back in service"},
	"host rm":          {machines: true, done: "host %s is removed"},
	"host token":       {machines: true},
	"host witnesses":   {machines: true},
	"key adopt":        {machines: true},
	"key ls":           {machines: true},
	"meta add":         {machines: true},
	"meta backup":      {machines: true},
	"meta ls":          {machines: true},
	"meta remove":      {machines: true},
	"meta token":       {machines: true},
	"net show":         {machines: true},
	"notify rm":        {done: "notification target %s is removed"},
	"protect drill":    {volumes: allButFirst},
	"protect run":      {volumes: allButFirst},
	"protect show":     {volumes: allButFirst},
	"repo passphrase":  {done: "%s has a new passphrase"},
	"route add":        {machines: true},
	"route ls":         {machines: true},
	"route rm":         {machines: true},
	"route watch":      {machines: true},
	"secure":           {machines: true},
	"store add":        {machines: true},
	"store format":     {machines: true},
	"store grow":       {machines: true},
	"store ls":         {machines: true},
	"store replace":    {machines: true},
	"store resume":     {machines: true},
	"store retire":     {machines: true},
	"store rm":         {machines: true},
	"store scrub":      {machines: true},
	"store show":       {machines: true},
	"store verify":     {machines: true},
	"tenant rm":        {done: "tenant %s is removed"},
	"tenant set":       {done: "tenant %s is saved"},
	"top":              {volumes: firstArg},
	"upgrade":          {machines: true},
	"upgrade finish":   {machines: true},
	"upgrade rollback": {machines: true},
	"vm network rm":    {done: "network %s is removed"},
	"vm network set":   {done: "network %s is saved"},
	"vm nic rm":        {done: "the NIC is removed from VM %s"},
	"volume attach":    {names: both(volumeNames, snapshotNames)},
	"volume clone":     {names: snapshotNames},
	"volume create":    {volumes: noArgs},
	"volume detach":    {names: both(volumeNames, snapshotNames), done: "volume %s is detached"},
	"volume diff":      {volumes: allArgs, names: both(snapshotNames, volumeNames)},
	"volume export":    {names: both(volumeNames, snapshotNames)},
	"volume flatten":   {done: "volume %s no longer depends on a parent snapshot"},
	"volume import":    {volumes: noArgs},
	"volume ls":        {volumes: noArgs},
	"volume purge":     {volumes: noArgs, done: "volume %s is permanently deleted"},
	"volume rm":        {volumes: allArgs},
	"volume rollback":  {names: snapshotNames, done: "rolled back to %s"},
	"volume set":       {done: "volume %s is updated"},
	"volume show":      {volumes: noArgs},
	"volume trust":     {volumes: allArgs},
	"volume undelete":  {volumes: noArgs, done: "volume %s is undeleted"},
	"why":              {volumes: firstArg},
}
