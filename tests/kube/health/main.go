// Command health judges Kubernetes objects as GitOps tools do.
//
// It reads a List from standard input and prints "KIND/NAME KSTATUS HEALTH" for each item. KSTATUS is the verdict of the
// library that Helm and Flux use. HEALTH is that of the Lua script in the first argument, run as Argo CD runs it.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/fluxcd/cli-utils/pkg/kstatus/status"
	lua "github.com/yuin/gopher-lua"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

func toLua(state *lua.LState, value any) lua.LValue {
	switch value := value.(type) {
	case bool:
		return lua.LBool(value)
	case int64:
		return lua.LNumber(value)
	case float64:
		return lua.LNumber(value)
	case string:
		return lua.LString(value)
	case []any:
		table := state.NewTable()
		for _, item := range value {
			table.Append(toLua(state, item))
		}
		return table
	case map[string]any:
		table := state.NewTable()
		for key, item := range value {
			table.RawSetString(key, toLua(state, item))
		}
		return table
	}
	return lua.LNil
}

// argoHealth runs the script with the object in the global `obj`. By default Argo CD opens no string library.
func argoHealth(script string, object map[string]any) (string, error) {
	state := lua.NewState(lua.Options{SkipOpenLibs: true})
	defer state.Close()
	lua.OpenBase(state)
	state.SetGlobal("obj", toLua(state, object))
	if err := state.DoString(script); err != nil {
		return "", err
	}
	return state.GetField(state.Get(-1), "status").String(), nil
}

func judge(script string, input io.Reader) error {
	var list unstructured.UnstructuredList
	if err := json.NewDecoder(input).Decode(&list); err != nil {
		return err
	}
	for _, object := range list.Items {
		result, err := status.Compute(&object)
		if err != nil {
			return err
		}
		health, err := argoHealth(script, object.Object)
		if err != nil {
			return err
		}
		fmt.Printf("%s/%s %s %s\n", object.GetKind(), object.GetName(), result.Status, health)
	}
	return nil
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("try: kubectl get kvc -o json | health SCRIPT")
	}
	if err := judge(os.Args[1], os.Stdin); err != nil {
		log.Fatal(err)
	}
}
