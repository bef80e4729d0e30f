# The provisioner `swarm`: installs swarm on a machine, and adds it to the swarm of the first machine.

require "digest"
require "fileutils"
require "shellwords"
require "tmpdir"

module Swarm
  ROOT = File.expand_path("../..", __dir__)
  DIST = File.join(ENV.fetch("CARGO_TARGET_DIR", File.join(ROOT, "target")), "dist")
  CPU = RbConfig::CONFIG["host_cpu"].match?(/arm|aarch/) ? "aarch64" : "x86_64"

  # https://wiki.rockylinux.org/rocky/image/ describes the addresses in this directory.
  IMAGES = "https://dl.rockylinux.org/pub/rocky/9/images/#{CPU}/".freeze

  # The addresses at which the default box of each provider can be: Rocky Linux has added the provider to
  # its file names with version 9.8. Vagrant's registry closes at the end of 2026, and Debian has no boxes
  # elsewhere.
  BOXES = { virtualbox: "Vbox", libvirt: "Libvirt", vmware_desktop: "VMware" }.to_h do |provider, type|
    stem = "#{IMAGES}Rocky-9-Vagrant-#{type}.latest.#{CPU}"
    [provider, ["#{stem}.vagrant.#{provider}.box", "#{stem}.box"]]
  end

  # Selects a box by its name, file or URL.
  def self.use_box(vm, box)
    unless box.include?("://")
      file = File.expand_path(box, __dir__)
      return vm.box = box unless box.end_with?(".box") || File.file?(file)

      box = file
    end
    # Vagrant keeps a box under its name, so each source needs its own.
    vm.box = "swarm-#{Digest::SHA256.hexdigest(box)[0, 8]}"
    vm.box_url = box
  end

  # The file or URL of the archive, or nil if it has to be built.
  def self.archive(cpu = CPU)
    given = ENV.fetch("SWARM_ARCHIVE", "")
    return given if given.include?("://")
    return File.expand_path(given, __dir__) unless given.empty?

    Dir[File.join(DIST, "swarmd-*-#{cpu}.tar.gz")].max_by { |file| File.mtime(file) }
  end

  class Error < Vagrant::Errors::VagrantError
    def initialize(text)
      @text = text
      super()
    end

    def error_message = @text
  end

  # Selects the address of the default box just before Vagrant downloads it, so that other commands need no
  # network. Vagrant itself stops at the first address of a list that fails.
  class FindBox
    def initialize(app, _env)
      @app = app
    end

    def call(env)
      machine = env[:machine]
      urls = BOXES.fetch(machine.provider_name, [])
      if ENV.fetch("SWARM_BOX", "").empty? && urls.any? && !machine.box
        machine.config.vm.box_url = [urls.find { |url| answers?(url) } || raise(Error, <<~TEXT)]
          failed to find the box of Rocky Linux at these addresses:
            #{urls.join("\n  ")}
          Check your connection, or select a box for #{machine.provider_name} at #{IMAGES}, and run:
            SWARM_BOX=URL vagrant up
        TEXT
      end
      @app.call(env)
    end

    private

    # Vagrant downloads with curl too, so the same proxies and certificates apply.
    def answers?(url)
      system("curl", "--head", "--fail", "--silent", "--location", "--max-time", "30", url, out: File::NULL)
    end
  end

  class Config < Vagrant.plugin("2", :config)
    # The address and role of this machine, and the name and address of the first one.
    attr_accessor :address, :role, :first, :first_address

    # Vagrant calls this before it creates a machine.
    def validate(machine)
      archive = Swarm.archive
      errors = _detected_errors
      errors << "#{machine.provider_name} has no default box: set SWARM_BOX" unless machine.config.vm.box
      if archive&.include?("://")
        errors << "SWARM_ARCHIVE=#{archive} is not valid: use an https URL" unless archive.start_with?("https://")
      elsif archive
        [archive, "#{archive}.sha256"].each { |file| errors << "#{file}: no such file" unless File.file?(file) }
      end
      { "swarm" => errors }
    end
  end

  class Provisioner < Vagrant.plugin("2", :provisioner)
    # Contains the files of one run. /tmp can be in memory.
    WORK = "/var/tmp/swarm-provision".freeze

    def provision
      guest.sudo("rm -rf #{WORK}")
      guest.execute("mkdir -m 700 #{WORK}")
      begin
        open_firewall
        install(Swarm.archive(output(machine, "uname -m")) || build)
      ensure
        guest.sudo("rm -rf #{WORK}", error_check: false)
      end
    end

    private

    def guest = machine.communicate

    # Runs a script as root and shows its output.
    def run(script)
      rest = ""
      status = guest.sudo(script, error_check: false) do |_, text|
        lines, _, rest = (rest + text).rpartition("\n")
        machine.ui.detail(lines) unless lines.empty?
      end
      machine.ui.detail(rest) unless rest.empty?
      raise Error, "failed to provision #{machine.name}: correct the above, and run `vagrant provision`" if status != 0
    end

    # Admits the other machines and the host, if the box has a firewall. Only they are in this network.
    def open_firewall
      network = config.address.sub(/\d+\z/, "0/24")
      run(<<~SCRIPT)
        if firewall-cmd --state > /dev/null 2>&1; then
          firewall-cmd -q --permanent --zone trusted --add-source #{network} && firewall-cmd -q --reload
        elif LC_ALL=C ufw status 2> /dev/null | grep -q 'Status: active'; then
          ufw allow from #{network}
        fi
      SCRIPT
    end

    # Builds the archive in this machine, and returns its file on the host.
    def build
      machine.ui.info("No archive in #{DIST}: building it once. Set SWARM_ARCHIVE to use a finished one.")
      FileUtils.mkdir_p(DIST)
      Dir.mktmpdir("incomplete", DIST) do |dir|
        sources = File.join(dir, "sources.tar.gz")
        excluded = %w[./target ./deploy/vagrant/.vagrant].map { |path| "--exclude=#{path}" }
        # The variable keeps macOS from adding a file with attributes for each file. The version of the
        # programs comes from .git.
        system({ "COPYFILE_DISABLE" => "1" }, "tar", "-czf", sources, *excluded, "-C", ROOT, ".") ||
          raise(Error, "failed to pack the sources in #{ROOT}")
        guest.upload(sources, "#{WORK}/sources.tar.gz")
        guest.upload(File.join(ROOT, "deploy/build.sh"), "#{WORK}/build.sh")
        run("sh #{WORK}/build.sh #{WORK}/sources.tar.gz #{WORK}/dist < /dev/null")
        name = output(machine, "cd #{WORK}/dist && echo swarmd-*.tar.gz")
        # The archive appears last, and only if it is complete.
        ["VERSION-#{output(machine, "uname -m")}", "#{name}.sha256", name].each do |file|
          guest.download("#{WORK}/dist/#{file}", File.join(dir, file))
          File.rename(File.join(dir, file), File.join(DIST, file))
        end
        machine.ui.info("Kept #{File.join(DIST, name)} for other machines. Remove it to build again.")
        File.join(DIST, name)
      end
    end

    def install(archive)
      unless archive.include?("://")
        guest.upload(archive, "#{WORK}/swarm.tar.gz")
        guest.upload("#{archive}.sha256", "#{WORK}/swarm.tar.gz.sha256")
        archive = "#{WORK}/swarm.tar.gz"
      end
      guest.upload(File.join(ROOT, "deploy/install.sh"), "#{WORK}/install.sh")
      variables = { SWARM_ARCHIVE: archive, SWARM_ARGS: "--advertise-addr #{config.address}", **membership }
      run("#{variables.map { |name, value| "#{name}=#{value.shellescape}" }.join(" ")} sh #{WORK}/install.sh")
    end

    # The variables with which install.sh initializes or joins the swarm.
    def membership
      return { SWARM_INIT: "1" } if machine.name.to_s == config.first
      # A member needs no token, so the first machine can be off.
      return {} if guest.test("test -e /var/lib/swarmd/swarm.json", sudo: true)

      first = machine.env.machine(config.first.to_sym, machine.provider_name)
      raise Error, "#{machine.name} cannot join: run `vagrant up #{first.name}` first" unless first.state.id == :running

      token = output(first, "swarmctl join-token -q #{config.role}")
      # The command reaches the shell through its standard input, not as an argument.
      run("(umask 077; printf %s #{token.shellescape} > #{WORK}/token)")
      { SWARM_JOIN: config.first_address, SWARM_TOKEN_FILE: "#{WORK}/token" }
    end

    def output(machine, script)
      output = +""
      machine.communicate.sudo(script) { |type, text| output << text if type == :stdout }
      output.strip
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "swarm"
    config(:swarm, :provisioner) { Config }
    provisioner(:swarm) { Provisioner }
    action_hook(:swarm_box) { |hook| hook.before(Vagrant::Action::Builtin::HandleBox, FindBox) }
  end
end
