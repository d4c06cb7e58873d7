# A site with each kind of resource. Release 2 changes something in most of them.
terraform {
  required_providers {
    # The address under which conda-forge's package of kreuzwerker/docker has the program.
    docker = { source = "registry.terraform.io/hashicorp/docker" }
  }
}

variable "release" { type = number }

resource "docker_image" "pulled" {
  name = "127.0.0.1:5000/web:${var.release}"
  # Tasks of the former release may still be stopping.
  keep_locally = true
}

resource "docker_image" "tool" {
  name = "127.0.0.1:5000/tool:tool"
}

resource "docker_image" "built" {
  name     = "site:${var.release}"
  triggers = { base = docker_image.pulled.image_id }
  build {
    context    = "context"
    build_args = { BASE = docker_image.pulled.name }
    labels     = { team = "web" }
  }
}

resource "docker_network" "plain" { name = "plain" }

resource "docker_network" "bridge" {
  name    = "backend"
  ipv6    = true
  options = { "com.docker.network.driver.mtu" = "1400" }
  ipam_config {
    subnet      = "172.29.0.0/16"
    gateway     = "172.29.0.1"
    ip_range    = "172.29.5.0/24"
    aux_address = { router = "172.29.0.2" }
  }
  ipam_config {
    subnet  = "fd29::/64"
    gateway = "fd29::1"
  }
  labels {
    label = "team"
    value = "web"
  }
}

resource "docker_network" "subnet_only" {
  name     = "subnet-only"
  internal = true
  ipam_config { subnet = "172.30.${var.release}.0/24" }
}

resource "docker_network" "plain_overlay" {
  name   = "plain-overlay"
  driver = "overlay"
}

resource "docker_network" "overlay" {
  name       = "front"
  driver     = "overlay"
  attachable = true
  ipam_config {
    subnet  = "10.40.0.0/24"
    gateway = "10.40.0.1"
  }
}

resource "docker_volume" "data" {
  name = "data"
  labels {
    label = "team"
    value = "web"
  }
}

resource "docker_volume" "scratch" {
  name        = "scratch"
  driver      = "local"
  driver_opts = { type = "tmpfs", device = "tmpfs", o = "size=8m" }
}

resource "docker_secret" "password" {
  name = "password-${var.release}"
  data = base64encode("password ${var.release}\n")
  labels {
    label = "team"
    value = "web"
  }
  lifecycle { create_before_destroy = true }
}

resource "docker_config" "page" {
  name = "page-${var.release}"
  data = base64encode("page ${var.release}\n")
  lifecycle { create_before_destroy = true }
}

resource "docker_container" "plain" {
  name  = "plain"
  image = docker_image.built.image_id
}

resource "docker_container" "job" {
  name     = "job"
  image    = docker_image.tool.image_id
  command  = ["echo", "migrated"]
  attach   = true
  logs     = true
  must_run = false
}

resource "docker_container" "rich" {
  name                  = "rich"
  image                 = docker_image.tool.image_id
  hostname              = "app"
  domainname            = "site.test"
  user                  = "1000:1000"
  group_add             = ["20"]
  working_dir           = "/www"
  entrypoint            = ["httpd"]
  command               = ["-f", "-p", "80"]
  env                   = ["MODE=production", "EMPTY="]
  init                  = true
  restart               = var.release == 1 ? "unless-stopped" : "always"
  memory                = 64 * var.release
  memory_swap           = 128 * var.release
  memory_reservation    = 32
  cpu_shares            = 256 * var.release
  cpu_set               = "0"
  shm_size              = 16
  dns                   = ["10.77.0.254"]
  dns_search            = ["site.test"]
  dns_opts              = ["ndots:2"]
  sysctls               = { "net.core.somaxconn" = "512" }
  tmpfs                 = { "/run" = "size=1m" }
  security_opts         = ["no-new-privileges:true"]
  log_driver            = "json-file"
  log_opts              = { max-size = "1m" }
  stop_signal           = "SIGINT"
  stop_timeout          = 2
  destroy_grace_seconds = 2
  wait                  = true
  capabilities {
    add  = ["CAP_NET_ADMIN"]
    drop = ["CAP_MKNOD"]
  }
  devices {
    host_path      = "/dev/zero"
    container_path = "/dev/blank"
    permissions    = "r"
  }
  healthcheck {
    test         = ["CMD", "true"]
    interval     = "2s"
    timeout      = "20s"
    start_period = "1s"
    retries      = 5
  }
  host {
    host = "db"
    ip   = "172.29.0.9"
  }
  labels {
    label = "team"
    value = "web"
  }
  ports {
    internal = 80
    external = 8081
  }
  ports {
    internal = 81
    external = 8082
    ip       = "127.0.0.1"
    protocol = "udp"
  }
  ports { internal = 82 }
  ulimit {
    name = "nofile"
    soft = 512
    hard = 1024
  }
  volumes {
    volume_name    = docker_volume.data.name
    container_path = "/data"
  }
  volumes {
    host_path      = "/etc/passwd"
    container_path = "/users"
    read_only      = true
  }
  mounts {
    type   = "volume"
    source = docker_volume.scratch.name
    target = "/scratch"
    volume_options { no_copy = true }
  }
  mounts {
    type   = "tmpfs"
    target = "/cache"
    tmpfs_options { size_bytes = 1048576 }
  }
  upload {
    file    = "/etc/app/settings"
    content = "uploaded\n"
  }
  networks_advanced {
    name         = docker_network.bridge.name
    aliases      = ["app"]
    ipv4_address = "172.29.5.10"
    ipv6_address = "fd29::10"
  }
  networks_advanced { name = docker_network.plain.name }
}

resource "docker_service" "plain" {
  name = "plain"
  task_spec {
    container_spec { image = docker_image.pulled.name }
  }
}

resource "docker_service" "global" {
  name = "agent"
  mode { global = true }
  task_spec {
    container_spec { image = docker_image.pulled.repo_digest }
    networks_advanced { name = docker_network.plain_overlay.name }
    restart_policy { condition = "any" }
  }
  update_config { parallelism = 2 }
  endpoint_spec {
    mode = "dnsrr"
    ports {
      target_port    = 80
      published_port = 8083
      publish_mode   = "host"
    }
  }
}

resource "docker_service" "rich" {
  name = "shop"
  labels {
    label = "release"
    value = var.release
  }
  mode {
    replicated { replicas = var.release }
  }
  task_spec {
    container_spec {
      image             = docker_image.pulled.repo_digest
      command           = ["sh", "-c"]
      args              = ["trap 'exit 0' INT; httpd -f -p 80 & wait"]
      hostname          = "shop-{{.Task.Slot}}"
      env               = { RELEASE = var.release }
      dir               = "/www"
      user              = "1000"
      groups            = ["20"]
      read_only         = true
      stop_signal       = "SIGINT"
      stop_grace_period = "20s"
      cap_add           = ["NET_ADMIN"]
      cap_drop          = ["CAP_MKNOD"]
      sysctl            = { "net.core.somaxconn" = "512" }
      labels {
        label = "team"
        value = "web"
      }
      mounts {
        type   = "volume"
        source = docker_volume.data.name
        target = "/data"
        volume_options { no_copy = true }
      }
      mounts {
        type      = "bind"
        source    = "/etc/passwd"
        target    = "/users"
        read_only = true
        bind_options { propagation = "rprivate" }
      }
      mounts {
        type   = "tmpfs"
        target = "/cache"
        tmpfs_options { size_bytes = 1048576 }
      }
      healthcheck {
        test     = ["CMD", "true"]
        interval = "2s"
        timeout  = "20s"
        retries  = 5
      }
      hosts {
        host = "db"
        ip   = "10.40.0.99"
      }
      dns_config {
        nameservers = ["10.77.0.254"]
        search      = ["site.test"]
        options     = ["timeout:3"]
      }
      secrets {
        secret_id   = docker_secret.password.id
        secret_name = docker_secret.password.name
        file_name   = "password"
        file_uid    = "1000"
        file_mode   = 256
      }
      configs {
        config_id   = docker_config.page.id
        config_name = docker_config.page.name
        file_name   = "/www/index.html"
      }
    }
    resources {
      limits {
        nano_cpus    = 500000000
        memory_bytes = 67108864
      }
      reservation { memory_bytes = 16777216 }
    }
    restart_policy {
      condition    = "on-failure"
      delay        = "3s"
      max_attempts = 4
      window       = "10s"
    }
    placement {
      constraints  = ["node.role==manager"]
      prefs        = ["node.labels.zone"]
      max_replicas = 4
    }
    networks_advanced {
      id      = docker_network.overlay.id
      aliases = ["www"]
    }
    log_driver {
      name    = "json-file"
      options = { max-size = "1m" }
    }
  }
  update_config {
    parallelism       = 2
    delay             = "1s"
    failure_action    = "rollback"
    monitor           = "2s"
    max_failure_ratio = "0.1"
    order             = "start-first"
  }
  rollback_config {
    parallelism = 1
    order       = "stop-first"
  }
  endpoint_spec {
    ports {
      name           = "http"
      target_port    = 80
      published_port = 8080
    }
    ports { target_port = 81 }
  }
  converge_config {
    delay   = "1s"
    timeout = "2m"
  }
}

output "job" { value = docker_container.job.container_logs }
