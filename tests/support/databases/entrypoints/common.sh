# What the entrypoints of the official images have in common. What they export, such as a password
# from a file, is invisible to commands that run in the task.

fail() { echo "$*" >&2; exit 1; }

# read_setting NAME [DEFAULT]: export NAME, which is given itself or in the file NAME_FILE.
read_setting() {
  eval "value=\$$1 file=\$$1_FILE"
  [ -z "$value" ] || [ -z "$file" ] || fail "$1 excludes $1_FILE"
  [ -z "$file" ] || value=$(cat "$file")
  export "$1=${value:-${2:-}}"
  unset "$1_FILE"
}

# become USER DIRECTORIES ARGUMENT...: as root, give the directories to the user and start again as that user.
become() {
  user=$1 directories=$2
  shift 2
  mkdir -p $directories
  if [ "$(id -u)" = 0 ]; then
    chown -R "$user" $directories
    exec su -p "$user" -c 'exec "$0" "$@"' -- "$0" "$@"
  fi
}

# The entrypoint defines run_sql.
run_init_scripts() {
  for script in /docker-entrypoint-initdb.d/*; do
    case $script in
    *.sh) . "$script" ;;
    *.sql) run_sql <"$script" ;;
    esac
  done
}
